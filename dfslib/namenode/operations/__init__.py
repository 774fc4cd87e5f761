"""The operations and queries that HTTP clients and mounts request, and `Service`, which runs all of them."""
