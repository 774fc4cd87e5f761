"""Applies the lifecycle rules of buckets: `expiring` decides and deletes, and `job` runs that in the background."""
