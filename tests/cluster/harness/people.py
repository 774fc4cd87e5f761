"""Users with passwords, and their requests to the routes below /login."""

from __future__ import annotations

import json
import os
import subprocess
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager

from dfs import HttpNameNode
from tests.cluster.clients.test_cli import DFS
from tests.cluster.harness.plain_http import Answer, call

PASSWORD = "correct hörse: battery"


def new_name() -> str:
    return f"u{os.urandom(4).hex()}"


def add_person(admin: HttpNameNode, **options) -> str:
    """Add a user whose password is PASSWORD, and return the name."""
    return admin.set_password(admin.add_user(new_name(), **options).password_url, PASSWORD)


def post(url: str, route: str, headers: dict[str, str] | None = None, **fields) -> Answer:
    return call(url, "POST", f"/login/{route}", json.dumps(fields).encode(), **(headers or {}))


def basic(name: str, password: str = PASSWORD, encoding: str = "utf-8") -> dict[str, str]:
    return {"Authorization": f"Basic {b64encode(f'{name}:{password}'.encode(encoding)).decode()}"}


@contextmanager
def logged_in(url: str, name: str, password: str = PASSWORD) -> Iterator[HttpNameNode]:
    with HttpNameNode(url) as anybody, HttpNameNode(url, token=anybody.log_in(name, password).token) as dfs:
        yield dfs


@contextmanager
def waiting_login(url: str) -> Iterator[tuple[subprocess.Popen, str, str]]:
    """Run `dfs login --sso`, and yield it with the link and the code that it has printed."""
    command = [*DFS, "login", url, "--sso"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            _, _, link, _, prompt = (process.stderr.readline().strip() for _ in range(5))
            yield process, link, "".join(filter(str.isdigit, prompt))
        finally:
            process.kill()
