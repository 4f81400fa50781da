"""Holds state that is shared between parts of the gateway."""
