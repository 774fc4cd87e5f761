"""A namenode that listens beyond loopback is closed to clients and to new servers, also when they are on its host."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.config import ConfigError
from dfslib.namenode.node import NameNode
from dfslib.wire import routes
from tests.cluster.harness.group import Group
from tests.cluster.harness.plain_http import Answer, call
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, Server, free_ports, wait_until
from tests.cluster.harness.stranger import Stranger

PUBLIC = "0.0.0.0"


@pytest.fixture
def closed(tmp_path: Path) -> Iterator[Cluster]:
    """A public namenode with two datanodes, none of them started."""
    cluster = Cluster(tmp_path, 2)
    cluster.namenode.env["DFS_HOST"] = PUBLIC
    yield cluster
    cluster.stop()


def codes(server: Server) -> list[str]:
    return re.findall(r"setup code ([0-9A-Z-]{19})", server.log.read_text()) if server.log.exists() else []


def start_for_code(server: Server) -> str:
    before = len(codes(server))
    server.start()
    wait_until(lambda: len(codes(server)) > before, "it logs a setup code")
    wait_until(lambda: status_of(server.url, "/healthz") is not None, "it answers")
    return codes(server)[-1]


def status_of(url: str, path: str, token: str = "") -> int | None:
    with suppress(OSError):
        return call(url, "GET", path, **bearer(token)).status
    return None


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"} if token else {}


def log_in(url: str, code: str) -> Answer:
    return call(url, "POST", routes.LOGIN, json.dumps({"code": code, "name": "test"}).encode())


def nodes(url: str, token: str, state: str) -> list[str]:
    answer = call(url, "GET", routes.CLUSTER_NODES, **bearer(token))
    return [one["id"] for one in answer.json()["nodes"] if one["state"] == state] if answer.status == 200 else []


def wait_for(url: str, token: str, state: str, count: int = 2) -> list[str]:
    wait_until(lambda: len(nodes(url, token, state)) == count, f"{count} datanodes are {state}")
    return nodes(url, token, state)


def approve_all(cluster: Cluster, token: str) -> None:
    for node in wait_for(cluster.url, token, "waiting"):
        assert call(cluster.url, "POST", f"{routes.CLUSTER_APPROVE}?node={node}").status == 401
        assert call(cluster.url, "POST", f"{routes.CLUSTER_APPROVE}?node={node}", **bearer(token)).status == 200
    wait_until(lambda: status_of(cluster.url, "/healthz") == 200, "the metadata is open")


def use_join_port(cluster: Cluster) -> str:
    (port,) = free_ports(1)
    cluster.namenode.env["DFS_JOIN_PORT"] = str(port)
    url = f"http://127.0.0.1:{port}/"
    for server in cluster.datanodes:
        server.env["DFS_NAMENODE_URL"] = url
    return url


def start_datanodes(cluster: Cluster) -> None:
    for server in cluster.datanodes:
        server.start()


def lose_metadata(cluster: Cluster) -> str:
    """Restart the namenode with an empty folder, and return its setup code."""
    cluster.namenode.stop()
    shutil.rmtree(cluster.namenode.env["DFS_DB_PATH"])
    return start_for_code(cluster.namenode)


@pytest.mark.smoke
def test_the_setup_code_gives_one_admin_token(closed: Cluster) -> None:
    old = start_for_code(closed.namenode)
    closed.namenode.stop()
    code = start_for_code(closed.namenode)
    for method, path in (("GET", "/fs/"), ("GET", routes.CLUSTER), ("POST", f"{routes.TOKENS}?rights=admin")):
        answer = call(closed.url, method, path)
        assert (answer.status, "dfs login" in answer.json()["message"]) == (401, True)
        assert call(closed.url, method, path, **bearer(code)).status == 401
    assert log_in(closed.url, old).status == 401
    typed = f" {code.lower().replace('-', ' ').replace('0', 'o')}\r\n"
    with ThreadPoolExecutor(3) as pool:
        answers = sorted(pool.map(lambda _: log_in(closed.url, typed), range(3)), key=lambda one: one.status)
    assert [one.status for one in answers] == [201, 401, 401]
    assert "used already" in answers[1].json()["message"]
    token = answers[0].json()["token"]
    assert status_of(closed.url, routes.TOKENS, token) == 200
    closed.namenode.stop()
    closed.namenode.start()
    wait_until(lambda: status_of(closed.url, "/fs/", token) == 200, "it serves again")
    assert codes(closed.namenode) == [old, code]
    assert token not in closed.namenode.log.read_text()


def test_wrong_codes_are_rate_limited(closed: Cluster) -> None:
    code = start_for_code(closed.namenode)
    wait_until(lambda: log_in(closed.url, "0000-0000-0000-0000").status == 429, "it stops checking", pause_s=0)
    wait_until(lambda: log_in(closed.url, code).status == 201, "the right code works after a pause")


def test_a_new_and_an_emptied_namenode_wait_for_approvals(closed: Cluster) -> None:
    del closed.namenode.env["DFS_NEW_CLUSTER"]
    code = start_for_code(closed.namenode)
    start_datanodes(closed)
    assert status_of(closed.url, routes.CLUSTER) == 401
    assert log_in(closed.url, code).status == 503
    approve_all(closed, code)
    token = log_in(closed.url, code).json()["token"]
    wait_for(closed.url, token, "alive")
    with HttpNameNode(closed.url, token=token) as dfs:
        dfs.write_bytes("/kept", b"kept")
        code = lose_metadata(closed)
        for path in (routes.CLUSTER_RESTORE, f"{routes.CLUSTER_OPEN}?force=true"):
            assert call(closed.url, "POST", path).status == 401
            assert call(closed.url, "POST", path, **bearer(code)).status == 400  # no datanode is approved yet
        approve_all(closed, code)
        wait_for(closed.url, token, "alive")
        assert dfs.read_bytes("/kept") == b"kept"
    assert log_in(closed.url, code).status == 401


def test_a_waiting_namenode_names_its_datanodes_only_to_clients_with_a_token(closed: Cluster) -> None:
    use_join_port(closed)
    token = log_in(closed.url, start_for_code(closed.namenode)).json()["token"]
    start_datanodes(closed)
    members = wait_for(closed.url, token, "alive")
    closed.stop()
    closed.namenode.start()

    def names_members(path: str, shown: str) -> bool:
        answer = call(closed.url, "GET", path, **bearer(shown))
        assert answer.status == 503
        return any(member[:8] in answer.json()["message"] for member in members)

    wait_until(lambda: status_of(closed.url, "/fs/") == 503 and names_members("/fs/", token), "it waits for them")
    for path in ("/fs/", routes.HEALTHZ, routes.TOKENS):
        assert [names_members(path, shown) for shown in ("", "wrong", "0" * 16, token)] == [False, False, False, True]


def test_a_loopback_namenode_that_requires_tokens_trusts_no_proxy(closed: Cluster) -> None:
    """A proxy that adds no header looks like any local client."""
    closed.namenode.env |= {"DFS_HOST": "127.0.0.1", "DFS_AUTH": "required", "DFS_JOIN": "approve"}
    del closed.namenode.env["DFS_NEW_CLUSTER"]
    code = start_for_code(closed.namenode)
    start_datanodes(closed)
    approve_all(closed, code)
    assert call(closed.url, "POST", f"{routes.TOKENS}?rights=admin").status == 401
    assert log_in(closed.url, code).status == 201


def test_tokens_protect_a_waiting_loopback_namenode_that_has_a_secret(closed: Cluster, tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("s" * 32)
    for server in closed.servers:
        server.env |= {"DFS_HOST": "127.0.0.1", "DFS_SECRET_FILE": str(tmp_path / "secret")}
    closed.start()
    token = call(closed.url, "POST", f"{routes.TOKENS}?rights=admin").json()["token"]
    closed.stop()
    closed.namenode.start()
    wait_until(lambda: status_of(closed.url, routes.CLUSTER_NODES, token) == 200, "it answers")
    assert status_of(closed.url, routes.HEALTHZ) == 503
    assert call(closed.url, "POST", f"{routes.CLUSTER_OPEN}?force=true").status == 401


def test_the_join_port_admits_servers_but_no_clients(closed: Cluster) -> None:
    del closed.namenode.env["DFS_NEW_CLUSTER"]
    inner = use_join_port(closed)
    code = start_for_code(closed.namenode)
    start_datanodes(closed)
    wait_until(lambda: status_of(closed.url, "/healthz") == 200, "the cluster has begun")
    token = log_in(closed.url, code).json()["token"]
    revoked, _ = wait_for(closed.url, token, "alive")
    assert status_of(inner, "/fs/") == 401
    assert Stranger(closed.url, "f" * 32).enrol().error == "EUNPROVEN"
    with HttpNameNode(closed.url, token=token) as dfs:
        dfs.write_bytes("/kept", b"kept")
        lose_metadata(closed)
        wait_for(closed.url, token, "alive")
        assert dfs.read_bytes("/kept") == b"kept"
    assert call(closed.url, "POST", f"{routes.CLUSTER_REVOKE}?node={revoked}&force=true", **bearer(token)).status == 200
    assert Stranger(inner, revoked).enrol().error == "EUNPROVEN"


def test_the_join_port_listens_only_on_the_join_host(closed: Cluster) -> None:
    elsewhere = use_join_port(closed)
    closed.namenode.env["DFS_JOIN_HOST"] = "127.0.0.2"
    start_for_code(closed.namenode)
    assert Stranger(elsewhere.replace("127.0.0.1", "127.0.0.2"), "f" * 32).enrol().status == 200
    with pytest.raises(ConnectionRefusedError):
        Stranger(elsewhere, "e" * 32).enrol()


def test_only_an_admin_token_stands_for_an_approval(closed: Cluster) -> None:
    admin = log_in(closed.url, start_for_code(closed.namenode)).json()["token"]
    writer = call(closed.url, "POST", routes.TOKENS, **bearer(admin)).json()["token"]
    for server, token in zip(closed.datanodes, (admin, writer), strict=True):
        server.env["DFS_TOKEN"] = token
        server.start()
    (alive,), (waiting,) = (wait_for(closed.url, admin, state, 1) for state in ("alive", "waiting"))
    assert [alive, waiting] == [
        json.loads(Path(server.env["DFS_FS_ROOT"], "identity.json").read_text())["node_id"]
        for server in closed.datanodes
    ]


def test_members_stay_when_a_cluster_closes_and_their_ids_prove_nothing(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(2, DFS_HOST=PUBLIC, DFS_AUTH="open", DFS_JOIN="open")
    assert call(cluster.url, "PUT", "/fs/kept", b"kept").status == 201
    assert call(cluster.url, "POST", f"{routes.TOKENS}?rights=admin").status == 401
    cluster.namenode.stop()
    del cluster.namenode.env["DFS_AUTH"], cluster.namenode.env["DFS_JOIN"]
    code = start_for_code(cluster.namenode)
    wait_until(lambda: status_of(cluster.url, "/healthz") == 200, "the metadata is open")
    token = log_in(cluster.url, code).json()["token"]
    member, _ = wait_for(cluster.url, token, "alive")
    cluster.stop()
    Path(cluster.namenode.env["DFS_DB_PATH"], "cluster.key").unlink()
    cluster.namenode.start()
    wait_until(lambda: status_of(cluster.url, routes.CLUSTER, token) == 200, "it answers")
    assert Stranger(cluster.url, member).enrol().error == "EUNPROVEN"


def test_the_first_token_closes_a_loopback_cluster_to_servers(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(0)
    assert Stranger(cluster.url, "e" * 32).enrol().status == 200
    assert call(cluster.url, "POST", routes.TOKENS).status == 201
    assert Stranger(cluster.url, "f" * 32).enrol().error == "EUNPROVEN"


def test_metrics_of_a_public_datanode_need_a_token(closed: Cluster) -> None:
    use_join_port(closed)
    admin = log_in(closed.url, start_for_code(closed.namenode)).json()["token"]
    scoped = call(closed.url, "POST", f"{routes.TOKENS}?uid=5", **bearer(admin)).json()["token"]
    datanode = closed.datanodes[0]
    datanode.env["DFS_HOST"] = PUBLIC
    datanode.start()
    wait_for(closed.url, admin, "alive", 1)
    assert [status_of(datanode.url, routes.METRICS, token) for token in ("", scoped, admin)] == [401, 403, 200]
    closed.namenode.stop()
    assert [status_of(datanode.url, routes.METRICS, token) for token in ("", scoped, admin)] == [503, 503, 200]


def test_a_follower_relays_strangers_as_strangers(tmp_path: Path) -> None:
    """The members of this group reach one another on their join ports."""
    group = Group(tmp_path, 3, DFS_HOST=PUBLIC)
    ports = free_ports(3)
    inner = {server.name: f"http://127.0.0.1:{port}" for server, port in zip(group.namenodes, ports, strict=True)}
    peers = ",".join(f"{number}@{url}" for number, url in enumerate(inner.values(), 1))
    try:
        for server, port in zip(group.namenodes, ports, strict=True):
            server.env |= {"DFS_JOIN_PORT": str(port), "DFS_PEERS": peers}
            server.start()
        wait_until(lambda: any(map(codes, group.namenodes)), "a leader logs the setup code")
        group.wait_ready()
        leader = next(filter(codes, group.namenodes))
        follower = next(server for server in group.namenodes if server is not leader)
        assert Stranger(follower.url, "f" * 32).enrol().error == "EUNPROVEN"
        assert Stranger(inner[follower.name], "f" * 32).enrol().status == 200
        assert call(follower.url, "POST", routes.GROUP_PRESENCE, b"{}").status == 403
        token = log_in(follower.url, codes(leader)[-1]).json()["token"]
        assert status_of(follower.url, routes.METRICS) == 401
        wait_until(lambda: status_of(follower.url, routes.METRICS, token) == 200, "the follower knows the token")
    finally:
        group.stop()


@pytest.mark.parametrize(
    "log", [{"DFS_LOG_URL": "redis://127.0.0.1:1/0"}, {"DFS_PEERS": "1@localhost:1,2@localhost:2", "DFS_NODE_ID": "1"}]
)
def test_a_public_group_needs_a_secret_or_a_join_port(tmp_path: Path, log: dict[str, str]) -> None:
    env = {"DFS_DB_PATH": str(tmp_path / "name"), **log}
    with pytest.raises(ConfigError, match="DFS_SECRET_FILE"):
        NameNode.from_env(env)
    (tmp_path / "secret").write_text("s" * 32)
    NameNode.from_env(env | {"DFS_SECRET_FILE": str(tmp_path / "secret")})
    for name, value in (("DFS_INSECURE", "true"), ("DFS_JOIN_PORT", "8190"), ("DFS_HOST", "localhost")):
        NameNode.from_env(env | {name: value})
