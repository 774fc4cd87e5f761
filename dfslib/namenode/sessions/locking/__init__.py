"""File locks: the lock table, waiting requests, and the generations that fence former holders."""
