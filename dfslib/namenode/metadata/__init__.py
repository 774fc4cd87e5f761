"""What a metadata transaction and a commit are: the port that the namespace, the log and the store share."""
