"""A MinIO server for tests. conda-forge has it as `minio-server`."""

import contextlib
import os
import subprocess
from types import SimpleNamespace

import boto3
import requests
from botocore.config import Config

from tests.cluster.harness.real_cluster import free_ports, wait_until
from tests.conda import program

KEY = SimpleNamespace(access_key="source-admin", secret_key="source-secret")
_KMS_KEY = "test:" + "A" * 43 + "="


class Minio:
    def __init__(self, port):
        self.port = port
        self.url = f"http://127.0.0.1:{port}"

    def client(self, key, **config):
        return boto3.client(
            "s3",
            endpoint_url=self.url,
            aws_access_key_id=key.access_key,
            aws_secret_access_key=key.secret_key,
            region_name="us-east-1",
            config=Config(**{"proxies": {}, "request_checksum_calculation": "when_required"} | config),
        )

    def is_ready(self):
        with contextlib.suppress(requests.ConnectionError):
            return requests.get(f"{self.url}/minio/health/cluster", timeout=5).ok


@contextlib.contextmanager
def running_minio(folder, port=None):
    minio, port = program("minio", "minio-server"), port or free_ports(1)[0]
    env = {
        "PATH": os.environ["PATH"],
        "HOME": str(folder),
        "CI": "true",
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
        "MINIO_ROOT_USER": KEY.access_key,
        "MINIO_ROOT_PASSWORD": KEY.secret_key,
        "MINIO_KMS_SECRET_KEY": _KMS_KEY,
    }
    command = [minio, "server", "--quiet", "--address", f"127.0.0.1:{port}", folder / "data"]
    with subprocess.Popen(command, env=env) as process:
        try:
            server = Minio(port)
            wait_until(server.is_ready, "MinIO is ready")
            yield server
        finally:
            process.kill()
