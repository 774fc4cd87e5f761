"""Reads block files directly from a datanode on the same host."""
