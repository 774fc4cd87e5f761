"""The routes for snapshots and old versions."""
