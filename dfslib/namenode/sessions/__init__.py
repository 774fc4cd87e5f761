"""Mount sessions: their connections, open files, locks, leases and cached state."""
