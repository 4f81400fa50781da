"""What a handler receives: the request, the shared services and the operator check."""
