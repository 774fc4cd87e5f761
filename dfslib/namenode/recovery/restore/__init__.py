"""Restores the metadata from the archive or a backup, and protects blocks that the result does not reference."""
