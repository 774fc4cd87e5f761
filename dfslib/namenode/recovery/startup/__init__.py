"""The start of a namenode: verify the store, decide what to do with it, migrate it, and open it."""
