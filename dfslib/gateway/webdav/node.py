"""The WebDAV gateway server."""

from __future__ import annotations

from aiohttp import web

from dfslib.gateway.node import Cluster, GatewayNode
from dfslib.gateway.webdav.app import WebDavApp, origins_of
from dfslib.transfer.http_errors import Handler


class WebDavNode(GatewayNode):
    """The server that server.py runs for `DFS_NODE_CLASS=webdav_node.WebDavNode`."""

    protocol = "WebDAV"

    def app(self) -> web.Application:
        app = super().app()
        app.on_response_prepare.append(origins_of(self.settings).add_headers)
        return app

    def handler(self, cluster: Cluster) -> Handler:
        return WebDavApp(cluster, self.settings).handle
