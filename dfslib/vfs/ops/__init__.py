"""The file system operations, built on the other packages of `vfs`."""
