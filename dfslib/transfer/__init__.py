"""Data transfer between DFS processes: block reads and replicated writes, and HTTP handling shared by the servers."""
