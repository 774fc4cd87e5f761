"""A bucket on a gateway, and an environment in which an S3 client can reach nothing else."""

from __future__ import annotations

import os
import random
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from dfs import HttpNameNode
from tests import suites
from tests.cluster.harness.s3_gateway import S3Gateway
from tests.deadline import DEADLINE_S

MIB = 1 << 20


@dataclass(frozen=True)
class Endpoint:
    gateway: S3Gateway
    key: Any
    bucket: str
    dfs: HttpNameNode
    home: Path

    @property
    def url(self) -> str:
        return self.gateway.url

    @property
    def ca(self) -> str | None:
        """The file with the gateway's CA, or None for plain HTTP."""
        return self.gateway.env.get("DFS_TLS_CA")

    @property
    def env(self) -> dict[str, str]:
        """The whole environment of a client: no proxy, no configuration file and no instance metadata."""
        return {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "LANG": "C.UTF-8",
            "AWS_ACCESS_KEY_ID": self.key.access_key,
            "AWS_SECRET_ACCESS_KEY": self.key.secret_key,
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": self.url,
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "AWS_MAX_ATTEMPTS": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
        } | ({"SSL_CERT_FILE": self.ca} if self.ca else {})

    def run(self, *command: str | Path, **env: str) -> str:
        """Run a client, which must succeed, and return its standard output."""
        suites.require(command[0])
        done = subprocess.run(
            command, env=self.env | env, cwd=self.home, capture_output=True, text=True, timeout=2 * DEADLINE_S
        )
        assert done.returncode == 0, f"{done.stdout}\n{done.stderr}"
        return done.stdout

    def stored(self, key: str) -> bytes:
        """Read an object as a file, without the gateway."""
        return self.dfs.cat(f"/buckets/{self.bucket}/{key}")

    def names(self, directory: str = "") -> list[str]:
        """List a directory of the bucket, without the gateway."""
        return sorted(entry.name for entry in self.dfs.ls(f"/buckets/{self.bucket}/{directory}"))


def make_tree(top: Path) -> dict[str, bytes]:
    """Write files of each size class, with names that need escaping or that S3 sorts differently, and return them."""
    files = {
        "empty": b"",
        "a.txt": b"sorts before a/",
        "a/x": random.randbytes(200_000),
        "a/deep/er/large": random.randbytes(18 * MIB + 1),
        "a-b": b"sorts before a.txt",
        "odd/space and+plus%20&=?#;,'(~)*@$!": b"escaped",
        "odd/ünï 文件.txt": b"UTF-8",
    } | {f"many/{number}": random.randbytes(number) for number in range(25)}
    for name, content in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_bytes(content)
    return files


def read_tree(top: Path) -> dict[str, bytes]:
    return {str(path.relative_to(top)): path.read_bytes() for path in top.rglob("*") if path.is_file()}
