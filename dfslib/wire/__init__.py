"""The messages, routes and encodings that clients, mounts and servers exchange. The package does no network I/O."""
