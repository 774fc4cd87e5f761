"""Snapshots: saved old values, the `.snapshots` directories that show them, and what is built on both."""
