"""Metadata write-back: operations in leased directories are applied locally and flushed later."""
