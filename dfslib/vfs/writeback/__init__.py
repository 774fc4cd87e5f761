"""Metadata write-back: operations in delegated directories are applied locally and flushed later."""
