"""The POSIX file tree, implemented as functions on a metadata transaction, with one module per operation.

The package does no I/O and uses no clock or randomness. keys.py documents the schema.
"""
