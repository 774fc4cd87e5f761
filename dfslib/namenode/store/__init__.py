"""The LMDB store that the log is applied to, its checkpoints and its verification."""
