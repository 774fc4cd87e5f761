"""What users see of erasure coding: `dfs ec`, the Python clients and the page."""

from __future__ import annotations

import asyncio
import errno
import json
import os
import subprocess
import sys
from random import Random

import pytest

from dfslib.client.async_namenode import AsyncNameNode
from http_client import HttpNameNode
from tests.cluster.blocks.test_erasure_coding import encode, six_domains  # noqa: F401 - a fixture
from tests.cluster.harness.browser import needs_browser
from tests.cluster.harness.logins import fresh_page, wait_text
from tests.cluster.harness.real_cluster import ROOT, Cluster, wait_until
from tests.deadline import DEADLINE_S


def dfs(cluster: Cluster, *words: str, status: int = 0) -> str:
    command = [sys.executable, str(ROOT / "dfs.py"), "--url", cluster.url, *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == status, done.stderr
    return " ".join((done.stdout + done.stderr).split())


def test_a_directory_is_encoded_and_returns_to_replicas(six_domains):  # noqa: F811
    cluster, client = six_domains, HttpNameNode(six_domains.url)
    client.makedirs("/cold/below")
    client.write_bytes("/cold/file", Random(1).randbytes(8 << 20))
    assert "pass `--force`" in dfs(cluster, "ec", "enable", "/cold", "--scheme", "2+1", status=1)
    assert "4+2 once unchanged for 7d It then takes 1.5 times" in dfs(cluster, "ec", "enable", "/cold")
    dfs(cluster, "ec", "enable", "/cold", "--after", "0")
    wait_until(lambda: client.erasure_status().encoded_bytes == 8 << 20, "the file is encoded")
    assert "4+2 2 0 8.0M 0 /cold encoded: 8.0M in 12M, 12M less than replicas" in dfs(cluster, "ec", "status")
    assert json.loads(dfs(cluster, "ec", "status", "--json"))["policies"][0]["scheme"] == "4+2"
    assert "erasure coding: saves 12M" in dfs(cluster, "status")
    assert json.loads(dfs(cluster, "df", "--json"))["erasure_saved_bytes"] == 12 << 20
    assert "Erasure: 4+2 without delay, set on /cold" in dfs(cluster, "stat", "/cold/file")
    assert "Erasure" not in dfs(cluster, "stat", "/")
    dfs(cluster, "ec", "enable", "/cold/below", "--scheme", "3+2")
    assert "the policy of /cold now applies" in dfs(cluster, "ec", "disable", "/cold/below")
    assert "returns to replicas" in dfs(cluster, "ec", "disable", "/cold")
    wait_until(lambda: not client.erasure_status().stripes, "the file is replicated")


def test_the_async_client_keeps_a_path_that_is_not_utf8(six_domains):  # noqa: F811
    async def run() -> None:
        path = os.fsdecode(b"/\xff")
        async with AsyncNameNode(six_domains.url) as client:
            await client.mkdir(path)
            with pytest.raises(OSError, match="needs 10 failure domains") as refusal:
                await client.enable_erasure_coding(path, "8+2")
            assert refusal.value.errno == errno.EINVAL
            policy = await client.enable_erasure_coding(path, "3 + 2", after_s=60)
            assert (policy.path, policy.scheme, policy.after_s) == (path, "3+2", 60)
            assert (await client.erasure_status()).policies == (policy,)
            await client.disable_erasure_coding(path)
            assert not (await client.erasure_status()).policies

    asyncio.run(run())


@needs_browser
def test_the_page_shows_policies_savings_and_degraded_stripes(driver, six_domains):  # noqa: F811
    page = fresh_page(driver, six_domains.url)
    page.open("#cluster")
    wait_text(page, "#erasure", "Not enabled")
    encode(six_domains, {"/<b>x/file": Random(1).randbytes(8 << 20)}, 1.55)
    HttpNameNode(six_domains.url).enable_erasure_coding("/<b>x", after_s=86400)
    for text in ("Up to date", "saved", "/<b>x", "1 day"):
        wait_text(page, "#erasure", text)
    six_domains.datanodes[0].kill()
    for text in ("1 stripe degraded", "Paused"):
        wait_text(page, "#erasure", text)
