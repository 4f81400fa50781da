"""Serves client connections of every protocol: sessions, request order, reads and watches."""
