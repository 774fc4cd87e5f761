"""Process infrastructure: logging, clocks, ids, disk and thread interfaces, TLS, logins, and the HTTP server."""
