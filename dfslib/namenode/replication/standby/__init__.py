"""The standby log: sends each commit to a datanode, which keeps it until it is archived."""
