"""The metadata archive on the datanodes: its chains of files, and how they are shipped and retained."""
