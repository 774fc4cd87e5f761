"""Open files and their content: reading, buffering writes, and block I/O with the datanodes."""
