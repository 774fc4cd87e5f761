"""Fills an empty store from the archive or a backup, and protects the blocks that it lacks afterwards."""
