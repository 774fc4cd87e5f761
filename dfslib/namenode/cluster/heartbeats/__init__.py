"""Handles the joins, block reports and heartbeats of datanodes."""
