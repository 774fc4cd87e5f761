"""Reads and writes blocks at the datanodes, for mounts and gateways."""
