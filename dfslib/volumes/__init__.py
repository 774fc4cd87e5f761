"""The Docker volume plugin, which provides DFS directories as volumes."""
