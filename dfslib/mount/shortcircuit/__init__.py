"""Block I/O through a datanode on the same host, without HTTP."""
