"""The exporter: serves a local folder as part of the DFS tree, without copying its files."""
