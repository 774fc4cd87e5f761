"""The life cycle of a mount's process."""
