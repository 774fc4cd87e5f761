"""Checks the tree's invariants, and recovers unknown blocks into /lost+found."""
