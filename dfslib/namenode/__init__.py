"""The namenode: owns all metadata, fans writes out to datanodes, and redirects reads to them."""
