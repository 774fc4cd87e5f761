"""Projects and quotas: the walk that sets project ids, listings, and the space checks before a write."""
