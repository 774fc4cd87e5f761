"""The namenode's side of S3: who its clients are, and the queries and changes that only it has."""
