"""On-disk storage of a datanode: blocks, metadata archive, standby log, quarantine and identity. No networking."""
