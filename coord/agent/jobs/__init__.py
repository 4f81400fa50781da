"""Supervised commands. A job and all its descendants are gone before its lock can pass on."""
