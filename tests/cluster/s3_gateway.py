"""An S3 gateway for tests, and boto3 clients that reach only it."""

from __future__ import annotations

from typing import Any

import boto3
import pytest
import requests
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.cluster.group import Group
from tests.cluster.real_cluster import LOCAL_SOCKETS, Cluster, Server, free_ports, wait_until


class S3Gateway(Server):
    def __init__(self, cluster: Cluster | Group, name: str = "s3", **settings: str) -> None:
        super().__init__(
            name,
            cluster.folder,
            {
                "DFS_NODE_CLASS": "s3_node.S3Node",
                "DFS_HOST": "127.0.0.1",
                "DFS_STOP_TIMEOUT": "5",
                "DFS_PORT": str(free_ports(1)[0]),
                "DFS_NAMENODE_URL": cluster.url,
                "DFS_LOCAL_SOCKET": str(LOCAL_SOCKETS),
                "DFS_GATEWAY_STATE": str(cluster.folder / name),
            }
            | settings,
        )

    def start(self) -> None:
        """Start the gateway, and wait until it has a session."""
        super().start()
        wait_until(self.is_ready, f"{self.name} is ready")

    def is_ready(self) -> bool:
        assert self.running(), self.log.read_text()
        try:
            return requests.get(f"{self.url}/healthz?ready", timeout=5, verify=self.env.get("DFS_TLS_CA", True)).ok
        except requests.ConnectionError:
            return False

    def client(self, key: Any, **config: Any) -> Any:
        """Return a boto3 client that signs with `key` and does not retry."""
        return boto3.client(
            "s3",
            endpoint_url=self.url,
            aws_access_key_id=key.access_key,
            aws_secret_access_key=key.secret_key,
            region_name="us-east-1",
            verify=self.env.get("DFS_TLS_CA"),
            config=Config(**{"retries": {"total_max_attempts": 1}, "proxies": {}} | config),
        )


def error_of(call: Any, **arguments: Any) -> tuple[int, str]:
    """Return the HTTP status and the S3 error code with which a boto3 call fails."""
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    return raised.value.response["ResponseMetadata"]["HTTPStatusCode"], raised.value.response["Error"]["Code"]
