"""The WebDAV gateway (RFC 4918, classes 1 and 2)."""
