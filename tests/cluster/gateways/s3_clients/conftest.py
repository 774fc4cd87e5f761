"""Gives each test an empty bucket, once over HTTP and once over HTTPS. Clients sign bodies differently on each."""

from __future__ import annotations

import os
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from dfs import HttpNameNode
from tests.cluster.gateways.s3_clients.endpoint import Endpoint
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.s3_gateway import S3Gateway
from tests.cluster.harness.tls_cluster import Authority


@pytest.fixture(scope="module", params=["http", "https"])
def gateway(request: pytest.FixtureRequest, cluster: Cluster) -> Iterator[S3Gateway]:
    settings = {}
    if request.param == "https":
        authority, certificate = Authority(cluster.folder / "ca"), cluster.folder / "gateway.pem"
        authority.issue(certificate)
        settings = {"DFS_TLS_CERT": str(certificate), "DFS_TLS_CA": str(authority.file)}
    server = S3Gateway(cluster, request.param, **settings)
    try:
        server.start()
        yield server
    finally:
        server.stop()


@pytest.fixture
def endpoint(
    cluster: Cluster, gateway: S3Gateway, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Endpoint]:
    """Some clients retry, so a test also fails if the gateway logs an error."""
    logged = len(gateway.log.read_text())
    with HttpNameNode(cluster.url) as dfs:
        made = Endpoint(gateway, dfs.create_s3_key(), f"bucket-{uuid.uuid4().hex[:8]}", dfs, tmp_path)
        dfs.mkdir(f"/buckets/{made.bucket}", parents=True)
        for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
            monkeypatch.delenv(name)
        for name, value in made.env.items():
            if name.startswith("AWS_"):
                monkeypatch.setenv(name, value)
        yield made
    assert not [line for line in gateway.log.read_text()[logged:].splitlines() if " ERROR " in line]
