"""File locks, and files that are open on several hosts at once."""
