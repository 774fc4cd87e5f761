"""The interface as `/docs` shows it is the one that a running namenode has."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import msgspec
import pytest
import requests
from aiohttp import web

from dfslib.namenode.node import NameNode
from dfslib.wire import routes
from dfslib.wire.api import ENDPOINTS, GROUP, INTERNAL_ENDPOINTS, PAGE_ENDPOINTS, Endpoint, Who
from dfslib.wire.messages import BatchBody
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster
from tests.deadline import DEADLINE_S


def test_every_address_is_declared(tmp_path: Path) -> None:
    declared = [*ENDPOINTS, *INTERNAL_ENDPOINTS, *PAGE_ENDPOINTS]
    assert asyncio.run(addresses_of(tmp_path)) == {(endpoint.method, endpoint.path) for endpoint in declared}


def test_all_that_members_of_a_group_ask_one_another_is_declared() -> None:
    """Else nobody would need a server's certificate for it."""
    theirs = {path for name, path in vars(routes).items() if name.startswith("GROUP_")}
    assert {endpoint.path for endpoint in GROUP} == theirs


async def addresses_of(folder: Path) -> set[tuple[str, str]]:
    """Methods and paths; HEAD only where it is another thing than GET."""
    runner = web.AppRunner(NameNode.from_env({"DFS_DB_PATH": str(folder)}).app())
    await runner.setup()
    try:
        routes_there = list(runner.app.router.routes())
    finally:
        await runner.cleanup()
    found = {(route.method, path_of(route.resource)) for route in routes_there if route.method != "*"}
    return {(method, path) for method, path in found if method != "HEAD" or path == f"{routes.FS}/{{path}}"}


def path_of(resource: web.AbstractResource | None) -> str:
    """With plain names for what is a pattern."""
    assert resource is not None
    return re.sub(
        r"^(/fs|/browse|/tree|/ranges|/snapshots|/schedules|/history|/projects|/quotas|/erasure|/s/\{link\})\{path\}$",
        r"\1/{path}",
        resource.canonical,
    )


@pytest.mark.parametrize(
    "endpoint", [e for e in ENDPOINTS if e.method == "GET" and e.who is not Who.LINK], ids=lambda e: e.path
)
def test_answers_are_as_declared(cluster: Cluster, endpoint: Endpoint) -> None:
    name = "declared" if endpoint.path.startswith(routes.RANGES) else ""  # it needs a file
    if name:
        assert call(cluster.url, "PUT", f"/fs/{name}", b"data").status == 201
    if "{volume}" in endpoint.path:
        assert call(cluster.url, "PUT", "/volumes/declared").status == 201
    if endpoint.path == routes.S3_BUCKET:
        assert call(cluster.url, "PUT", f"{routes.S3_BUCKETS}/declared", b'{"tags": {"a": "b"}}').status == 201
    url = cluster.url.rstrip("/") + endpoint.path.format(path=name, volume="declared", bucket="declared")
    if endpoint.path == routes.IDS:
        assert call(cluster.url, "POST", routes.GROUPS, b'{"name": "declared"}').status == 201
        url += "?group=declared"
    with requests.get(url, stream=True, timeout=DEADLINE_S) as answer:  # one has no end
        assert answer.status_code in endpoint.statuses
        if isinstance(endpoint.answer, str):
            assert answer.headers["Content-Type"].startswith(endpoint.answer)
        else:
            assert endpoint.answer is not None
            msgspec.json.decode(answer.content, type=endpoint.answer)


@pytest.mark.parametrize(
    "endpoint",
    [endpoint for endpoint in ENDPOINTS if endpoint.parameters and endpoint.method != "HEAD"],  # it has no text
    ids=lambda endpoint: f"{endpoint.method} {endpoint.path} {endpoint.op}",
)
def test_parameters_are_as_declared(cluster: Cluster, endpoint: Endpoint) -> None:
    """One that is not is refused, and the refusal names those that are."""
    op = f"&op={endpoint.op}" if endpoint.op else ""
    path = endpoint.path.replace("{path}", "")
    if endpoint.who is Who.LINK:
        path = "/" + call(cluster.url, "POST", f"{routes.SHARES}?path=/").json()["link"]
    answer = call(cluster.url, endpoint.method, f"{path}?unheard={op}")
    assert answer.status == 400
    known = set(answer.json()["message"].partition("allowed: ")[2].split(", "))
    assert known == {*endpoint.parameters, *(["op"] if endpoint.op else [])}


def test_a_slash_behind_docs_leads_there(cluster: Cluster) -> None:
    assert requests.get(f"{cluster.url}docs/", timeout=DEADLINE_S).url == f"{cluster.url}docs"


def test_the_document_names_what_is_there(cluster: Cluster) -> None:
    document = requests.get(cluster.url.rstrip("/") + routes.OPENAPI, timeout=DEADLINE_S).json()
    assert document["openapi"].startswith("3.1")
    assert set(document["paths"]) == {endpoint.path for endpoint in ENDPOINTS}
    body = document["paths"]["/batch"]["post"]["requestBody"]["content"]["application/json"]
    msgspec.convert(body["example"], BatchBody)
    text = str(document)
    for name in re.findall(r"#/components/schemas/(\w+)", text):
        assert name in document["components"]["schemas"]
