"""Support for request handlers, such as shared services, authentication and input checks."""
