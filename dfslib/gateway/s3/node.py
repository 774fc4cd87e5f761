"""The S3 gateway server."""

from __future__ import annotations

from dfslib.gateway.node import Cluster, GatewayNode
from dfslib.gateway.s3.app import S3App
from dfslib.transfer.http_errors import Handler


class S3Node(GatewayNode):
    """The server that server.py runs for `DFS_NODE_CLASS=s3_node.S3Node`."""

    protocol = "S3"

    def handler(self, cluster: Cluster) -> Handler:
        return S3App(cluster, self.settings["DFS_S3_DOMAINS"], self.settings["DFS_BODY_TIMEOUT"], self.ports).handle
