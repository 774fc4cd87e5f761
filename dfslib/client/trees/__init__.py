"""Compares and copies directory trees, each of which is local or in DFS."""
