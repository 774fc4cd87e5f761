"""Deletes automatic snapshots when the datanodes or the namenode run out of space."""
