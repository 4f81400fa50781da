"""Shared by all routes: errors, request guards, parameters, logins and JSON forms."""
