"""The transaction and commit interfaces that the namespace, the log and the store share."""
