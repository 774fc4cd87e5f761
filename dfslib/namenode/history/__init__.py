"""Snapshots, their schedules, and the space that they use."""
