"""The WebDAV gateway server."""

from __future__ import annotations

from dfslib.gateway.node import Cluster, GatewayNode
from dfslib.gateway.webdav.app import WebDavApp
from dfslib.transfer.http_errors import Handler


class WebDavNode(GatewayNode):
    """The server that server.py runs for `DFS_NODE_CLASS=webdav_node.WebDavNode`."""

    protocol = "WebDAV"

    def handler(self, cluster: Cluster) -> Handler:
        return WebDavApp(cluster, self.settings).handle
