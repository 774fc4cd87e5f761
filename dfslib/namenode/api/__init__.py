"""The interfaces that clients call. Each parses a request, calls an operation, and formats the answer."""
