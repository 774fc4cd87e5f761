"""The FUSE protocol and the two bindings that translate it into `FileSystem` calls."""
