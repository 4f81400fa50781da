"""The JSON API under /v1.

Each endpoint module exports ``ENDPOINTS``; ``routes`` registers them and ``openapi`` describes
them. Handlers reach the tree only through the gateway and the caller's view.
"""
