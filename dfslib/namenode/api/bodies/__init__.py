"""Stores and locates file contents for clients that have no mount, independently of their protocol."""
