"""Gateways: servers that offer the file tree through another protocol. They store nothing but their own key."""
