"""The client core of a mount: session, caches, write-back, block I/O and locks. It does not depend on FUSE."""
