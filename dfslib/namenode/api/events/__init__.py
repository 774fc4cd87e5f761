"""`GET /events`: a stream of the changes to the tree."""
