"""Start-up, the standby datanode, the archive on datanodes, restores and backups."""
