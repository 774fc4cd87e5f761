"""The namenode's browser interface: the web page and plain HTML directory listings."""
