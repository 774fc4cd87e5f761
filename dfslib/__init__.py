"""DFS: a distributed file system over HTTP. See docs/architecture.md for an overview."""
