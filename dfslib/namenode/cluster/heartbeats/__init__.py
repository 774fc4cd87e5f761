"""Handles the joins, block reports, heartbeats and removal of datanodes."""
