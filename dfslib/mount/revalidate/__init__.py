"""Checks of the kernel's cached path walks against the namenode."""
