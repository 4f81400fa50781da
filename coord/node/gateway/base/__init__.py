"""Holds the state that all parts of the gateway share."""
