"""Shared by all commands: arguments, connecting, output, exit codes and signals."""
