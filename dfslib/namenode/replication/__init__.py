"""Keeps the metadata on more than one disk: the log, its back ends, the standby, the archive and groups."""
