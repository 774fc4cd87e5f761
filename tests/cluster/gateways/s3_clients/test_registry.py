"""Docker's registry with its S3 driver, used through the registry's HTTP API."""

from __future__ import annotations

import hashlib
import json
import random
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import requests

from tests import suites
from tests.cluster.gateways.s3_clients.endpoint import MIB, Endpoint
from tests.cluster.harness.real_cluster import free_ports, wait_until
from tests.deadline import DEADLINE_S

MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"


@contextmanager
def registry(endpoint: Endpoint, config: Path) -> Iterator[str]:
    """Write a configuration, run a registry with it, and yield the URL of a repository."""
    suites.require("docker-registry")
    address, log = f"127.0.0.1:{free_ports(1)[0]}", endpoint.home / "registry.log"
    s3 = {
        "regionendpoint": endpoint.url,
        "region": "us-east-1",
        "bucket": endpoint.bucket,
        "forcepathstyle": True,
    }
    storage = {"s3": s3, "delete": {"enabled": True}}
    config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": address}}))
    with log.open("wb") as output:
        env = endpoint.env | {"OTEL_TRACES_EXPORTER": "none"}
        process = subprocess.Popen(["docker-registry", "serve", config], env=env, stdout=output, stderr=output)

    def is_listening() -> bool:
        assert process.poll() is None, log.read_text()
        return "listening on" in log.read_text()

    try:
        wait_until(is_listening, "the registry listens")
        yield f"http://{address}/v2/team/image"
    finally:
        process.terminate()
        process.wait(DEADLINE_S)


def digest_of(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def test_an_image_is_pushed_pulled_and_collected(endpoint: Endpoint) -> None:
    def send(method: str, url: str, **options: Any) -> requests.Response:
        response = requests.request(method, url, verify=endpoint.ca or True, timeout=DEADLINE_S, **options)
        assert response.ok, response.text
        return response

    def push(repository: str, kind: str, *chunks: bytes) -> dict[str, object]:
        location, content = send("POST", f"{repository}/blobs/uploads/").headers["Location"], b"".join(chunks)
        for chunk in chunks:
            location = send("PATCH", location, data=chunk).headers["Location"]
        send("PUT", location, params={"digest": digest_of(content)})
        return {"mediaType": f"application/vnd.docker.{kind}", "size": len(content), "digest": digest_of(content)}

    # The driver resumes a multipart upload for each chunk, and starts it again after a part below 5 MiB. It moves a
    # blob above 32 MiB by copying parts.
    chunks = [random.randbytes(size) for size in (MIB, 11 * MIB, 22 * MIB)]
    layer, config = b"".join(chunks), endpoint.home / "registry.yml"
    with registry(endpoint, config) as repository:
        manifest = {
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": push(repository, "container.image.v1+json", b"{}"),
            "layers": [push(repository, "image.rootfs.diff.tar.gzip", *chunks)],
        }
        send("PUT", f"{repository}/manifests/v1", data=json.dumps(manifest), headers={"Content-Type": MANIFEST})

        assert send("GET", f"{repository}/tags/list").json()["tags"] == ["v1"]
        pulled = send("GET", f"{repository}/manifests/v1", headers={"Accept": MANIFEST})
        assert pulled.json() == manifest
        blob = send("GET", f"{repository}/blobs/{digest_of(layer)}")
        assert blob.url.startswith(endpoint.url)  # a redirect to a presigned URL
        assert blob.content == layer

        assert "3 blobs marked, 0 blobs" in endpoint.run("docker-registry", "garbage-collect", config)
        send("DELETE", f"{repository}/manifests/{digest_of(pulled.content)}")
    endpoint.run("docker-registry", "garbage-collect", config)
    assert "blobs" not in endpoint.names("docker/registry/v2")
