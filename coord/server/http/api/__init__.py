"""The JSON API under /v1.

``routes`` registers the modules' ``ENDPOINTS``, and ``openapi`` describes them. Handlers
access znodes through the gateway, or through a view that checks permissions.
"""
