"""The datanode's HTTP handlers, which receive blocks and send verified ranges of blocks and files."""
