"""The connection to the namenode: pipelined requests, timeouts and reconnects."""
