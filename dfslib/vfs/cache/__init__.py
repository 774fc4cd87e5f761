"""Cached names, attributes and layouts, and the leases and invalidations that keep them coherent."""
