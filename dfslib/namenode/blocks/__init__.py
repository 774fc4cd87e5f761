"""The namenode's block layer: placing and writing new blocks, compaction, and garbage collection."""
