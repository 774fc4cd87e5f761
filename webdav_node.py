"""The WebDAV gateway class for `DFS_NODE_CLASS=webdav_node.WebDavNode`. It is implemented in dfslib.gateway."""

from dfslib.gateway.webdav.node import WebDavNode

__all__ = ["WebDavNode"]
