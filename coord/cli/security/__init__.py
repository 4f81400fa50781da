"""Commands for certificates, users, roles and tokens."""
