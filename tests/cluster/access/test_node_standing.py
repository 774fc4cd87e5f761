"""`dfs node`: operators let datanodes in, and revoke them."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.errors import AccessDenied, Unavailable
from dfslib.security import access_tokens
from dfslib.security.key_file import NAME, decode_keys
from dfslib.security.keys import ROOT_FILE
from dfslib.wire import routes
from tests.cluster.harness.leave import key_of, reading_key
from tests.cluster.harness.plain_http import address_of, call, read_file
from tests.cluster.harness.real_cluster import AT_ONCE, ROOT, Cluster, MakeCluster, Server, wait_until
from tests.cluster.harness.stranger import Stranger
from tests.cluster.metadata.test_restore import wait_copied


def node(cluster: Cluster, *words: str, status: int = 0) -> str:
    """What `dfs node` says."""
    command = [sys.executable, str(ROOT / "dfs.py"), "node", *words, "--url", cluster.url]
    done = subprocess.run(command, capture_output=True, text=True, check=False, stdin=subprocess.DEVNULL)
    assert done.returncode == status, done
    return done.stdout if status == 0 else done.stderr


def listed(cluster: Cluster) -> dict[str, dict[str, Any]]:
    """By their ids."""
    with HttpNameNode(cluster.url) as dfs:  # many times a second: a command would take a second for each
        return {one.id: one.as_json() for one in dfs.datanodes()}


def id_of(server: Server) -> str:
    identity = json.loads((Path(server.env["DFS_FS_ROOT"]) / "identity.json").read_text())
    return str(identity["node_id"])


def block_files(server: Server) -> set[str]:
    return {path.name for path in Path(server.env["DFS_FS_ROOT"]).glob("blocks/*/*")}


def waits(cluster: Cluster, server: Server) -> bool:
    identity = Path(server.env["DFS_FS_ROOT"]) / "identity.json"
    return identity.exists() and listed(cluster).get(id_of(server), {}).get("asks") is True


def test_who_lacks_the_secret_waits_until_he_is_let_in(make_cluster: MakeCluster, tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("correct horse battery staple\n")
    cluster = make_cluster(0, DFS_SECRET_FILE=str(secret))
    (server,) = Cluster(cluster.folder, 1).datanodes
    server.env["DFS_NAMENODE_URL"] = cluster.url
    cluster.datanodes = [server]
    server.start()
    wait_until(lambda: waits(cluster, server), "it asks to be let in")
    assert cluster.alive() == 0
    assert f"\n{id_of(server)[:8]} waiting " in node(cluster, "ls")
    assert json.loads(node(cluster, "ls", "--json")) == list(listed(cluster).values())
    assert node(cluster, "approve", "0" * 32, status=1).count("\n") == 1
    assert node(cluster, "approve", id_of(server)[:8]) == f"{id_of(server)[:8]}: approved\n"
    assert node(cluster, "approve", id_of(server)[:1], status=1).count("\n") == 1, "it may be another one that is meant"
    cluster.wait_alive(1)
    one = listed(cluster)[id_of(server)]
    assert (one["state"], one["asks"], one["since"] > time.time() - 1000, len(one["root"])) == (
        "alive",
        False,
        True,
        16,
    )
    call(cluster.url, "PUT", "/fs/f", b"data")
    for again in (server, cluster.namenode):
        again.stop()
        again.start()
        cluster.wait_alive(1)
    assert read_file(cluster.url, "/fs/f").body == b"data"
    root = listed(cluster)[id_of(server)]["root"]
    for secrets in (["correct horse battery staple", "another one, which is new"], ["another one, which is new"]):
        secret.write_text("\n".join(reversed(secrets)))
        assert cluster.namenode.process is not None
        cluster.namenode.process.send_signal(signal.SIGHUP)
        wait_until(lambda: listed(cluster)[id_of(server)]["root"] != root, "it has a key of the new secret")
    assert cluster.namenode.log.read_text().count("datanode joined") == 3, "as it ran"
    server.stop()
    server.start()
    cluster.wait_alive(1)


def test_new_datanodes_wait_where_an_operator_wants_to_know(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(0, DFS_JOIN="approve")
    cluster.datanodes = Cluster(cluster.folder, 2).datanodes
    for server in cluster.datanodes:
        server.env["DFS_NAMENODE_URL"] = cluster.url
        server.start()
    wait_until(lambda: all(waits(cluster, server) for server in cluster.datanodes), "both ask")
    assert "several wait" in node(cluster, "approve", "127.0.0.1", status=1)
    for server in cluster.datanodes:
        node(cluster, "approve", id_of(server))
    cluster.wait_alive(2)
    cluster.namenode.stop()
    del cluster.namenode.env["DFS_NEW_CLUSTER"]
    cluster.namenode.start()
    cluster.wait_alive(2)


def test_a_revoked_datanode_is_none_any_more(make_cluster: MakeCluster) -> None:
    """Also after a restart, and in metadata that was restored."""
    cluster = make_cluster(3, DFS_REPLICATION="2", DFS_CHECKPOINT_EVERY="1", **AT_ONCE)
    bodies = {f"/fs/f{number}": b"%d " % number * 1000 for number in range(12)}
    for path, data in bodies.items():
        assert call(cluster.url, "PUT", path, data).status == 201
    bad, *good = cluster.datanodes
    shown = address_of(cluster.url, "/fs/f1")
    assert block_files(bad)
    node(cluster, "revoke", id_of(bad)[:8])
    assert listed(cluster)[id_of(bad)]["state"] == "revoked"
    wait_until(lambda: waits(cluster, bad), "it runs, and is refused")

    def whole() -> bool:
        return len(block_files(good[0])) == len(block_files(good[1])) == 12

    wait_until(whole, "the others have two copies of each block")
    wait_until(lambda: call(cluster.url, "GET", "/cluster/fsck").json()["healthy"], "and the namenode knows")
    before = block_files(bad)
    call(cluster.url, "PUT", "/fs/later", b"later")
    assert block_files(bad) == before
    for path, data in bodies.items():
        assert read_file(cluster.url, path).body == data
    old = reading_key(cluster)
    location = address_of(cluster.url, "/fs/f1")
    ino, version = location.split("/")[4:6]
    scope = access_tokens.of_file(ino, version, routes.found_at_in(location.partition("?")[2]))
    access_tokens.require_access_token(old, scope, shown.partition("pass=")[2], time.time())
    with pytest.raises(AccessDenied):
        access_tokens.require_access_token(old, scope, location.partition("pass=")[2], time.time())

    wait_copied(cluster)
    cluster.namenode.stop()
    del cluster.namenode.env["DFS_NEW_CLUSTER"]
    cluster.namenode.start()
    cluster.wait_alive(2)
    assert listed(cluster)[id_of(bad)]["state"] == "revoked"
    cluster.namenode.kill()
    shutil.rmtree(cluster.folder / "namenode")
    cluster.namenode.start()
    cluster.wait_alive(2)
    assert listed(cluster)[id_of(bad)]["state"] == "revoked"
    assert read_file(cluster.url, "/fs/later").body == b"later"

    wait_until(lambda: waits(cluster, bad), "it asks again")
    was = key_of(bad)
    node(cluster, "approve", id_of(bad))
    cluster.wait_alive(3)
    assert key_of(bad) != was


def test_the_last_copy_of_something_is_not_given_up_unasked(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(2, DFS_REPLICATION="1")
    while not all(block_files(server) for server in cluster.datanodes):
        call(cluster.url, "PUT", f"/fs/{time.monotonic_ns()}", b"alone")
    server = cluster.datanodes[0]
    assert "no replica on another reachable datanode" in node(cluster, "revoke", id_of(server), status=1)
    assert cluster.alive() == 2
    assert "revoked" in node(cluster, "revoke", "--force", id_of(server))
    cluster.wait_alive(1)
    assert call(cluster.url, "POST", f"{routes.CLUSTER_FORGET}?node={id_of(server)}").status == 404


def test_of_two_that_are_revoked_at_once_one_stays(make_cluster: MakeCluster) -> None:
    """Each has what the other one has, and nobody else."""
    cluster = make_cluster(2)
    call(cluster.url, "PUT", "/fs/f", b"data")
    wait_until(lambda: all(block_files(server) for server in cluster.datanodes), "both have it")
    with ThreadPoolExecutor(2) as pool:
        asked = [f"{routes.CLUSTER_REVOKE}?node={id_of(server)}" for server in cluster.datanodes]
        found = sorted(answer.status for answer in pool.map(partial(call, cluster.url, "POST"), asked))
    assert found == [200, 400]
    assert read_file(cluster.url, "/fs/f").body == b"data"


def test_who_has_the_secret_is_revoked_as_others_are(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """And let in again, with another key."""
    (tmp_path / "secret").write_text("correct horse battery staple\n")
    cluster = make_cluster(0, DFS_SECRET_FILE=str(tmp_path / "secret"))
    cluster.datanodes = Cluster(cluster.folder, 2).datanodes
    for server in cluster.datanodes:
        server.env |= {"DFS_NAMENODE_URL": cluster.url, "DFS_SECRET_FILE": str(tmp_path / "secret")}
        server.start()
    cluster.wait_alive(2)
    bad = cluster.datanodes[0]
    for _ in range(2):
        node(cluster, "revoke", id_of(bad))
        wait_until(lambda: waits(cluster, bad), "it is refused, and asks")
        assert cluster.alive() == 1
        node(cluster, "approve", id_of(bad))
        cluster.wait_alive(2)
    for server in (bad, cluster.namenode):
        server.stop()
        server.start()
        cluster.wait_alive(2)


SECRET = "correct horse battery staple\n"
ENTRIES = f"{routes.CLUSTER_ENTRIES}?path=/"


def with_approved(make_cluster: MakeCluster, datanodes: int) -> Cluster:
    """A cluster without a secret, in which new datanodes wait."""
    cluster = make_cluster(0, DFS_JOIN="approve")
    del cluster.namenode.env["DFS_NEW_CLUSTER"]
    cluster.datanodes = Cluster(cluster.folder, datanodes).datanodes
    for server in cluster.datanodes:
        server.env["DFS_NAMENODE_URL"] = cluster.url
        server.start()
        wait_until(partial(waits, cluster, server), "it asks")
        node(cluster, "approve", id_of(server))
    cluster.wait_alive(datanodes)
    return cluster


def opens(server: Server, key: bytes) -> bool:
    """Whether the copies of the metadata there are given to who has this key."""
    shown = access_tokens.sign_access_token(key, access_tokens.EVERYTHING, time.time())
    return call(server.url, "GET", routes.METADATA, X_DFS_Pass=shown).status == 200


def test_nobody_new_gets_a_key_while_the_namenode_waits_for_its_datanodes(make_cluster: MakeCluster) -> None:
    cluster = with_approved(make_cluster, 1)
    for server in cluster.servers:
        server.stop()
    cluster.namenode.start()
    wait_until(lambda: "serving" in cluster.namenode.log.read_text().rpartition("datanode joined")[2], "it listens")
    assert Stranger(cluster.url, "f" * 32).enrol().error == "EUNPROVEN"


def test_a_key_alone_is_told_nothing(make_cluster: MakeCluster) -> None:
    """Who has not joined is in no list, and cannot be revoked."""
    stranger = Stranger(make_cluster(1).url, "f" * 32)
    assert stranger.enrol().status == 200
    assert stranger.ask("GET", ENTRIES).error == Unavailable.code


def test_a_revoked_key_stays_so_where_its_datanode_is_let_in_and_forgotten(make_cluster: MakeCluster) -> None:
    cluster = with_approved(make_cluster, 1)
    (server,) = cluster.datanodes
    (key,) = decode_keys((Path(server.env["DFS_FS_ROOT"]) / NAME).read_bytes()).keys
    thief = Stranger(cluster.url, id_of(server), key.bytes, key.salt)
    assert thief.ask("GET", ENTRIES).status == 200
    node(cluster, "revoke", id_of(server), "--force")
    wait_until(lambda: waits(cluster, server), "it asks again")
    node(cluster, "approve", id_of(server))
    cluster.wait_alive(1)
    server.kill()
    wait_until(
        lambda: call(cluster.url, "POST", f"{routes.CLUSTER_FORGET}?node={thief.node}").status == 200, "forgotten"
    )
    assert thief.ask("GET", ENTRIES).error == "EUNPROVEN"
    server.start()
    wait_until(lambda: waits(cluster, server), "it is new")
    node(cluster, "approve", id_of(server))
    cluster.wait_alive(1)


def test_a_key_that_was_replaced_opens_no_datanode(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    (server,) = cluster.datanodes
    old = key_of(server)
    assert opens(server, old)
    cluster.namenode.stop()
    (cluster.folder / "namenode" / ROOT_FILE).unlink()
    cluster.namenode.start()
    cluster.wait_alive(1)
    assert (opens(server, old), opens(server, key_of(server))) == (False, True)


def test_datanodes_that_get_a_secret_follow_no_namenode_without_it_any_more(make_cluster: MakeCluster) -> None:
    cluster = with_approved(make_cluster, 1)
    (server,), namenode, secret = cluster.datanodes, cluster.namenode, cluster.folder / "secret"
    old = key_of(server)
    secret.write_text(SECRET)
    for one in (server, namenode):
        one.stop()
        one.env["DFS_SECRET_FILE"] = str(secret)
        one.start()
        cluster.wait_alive(1)
    assert not opens(server, old)
    for one in (server, namenode):
        one.stop()
    del namenode.env["DFS_SECRET_FILE"]
    namenode.env["DFS_DB_PATH"] = str(cluster.folder / "impostor")
    for one in (namenode, server):
        one.start()
    wait_until(lambda: "lacks the secret" in server.log.read_text(), "it refuses")
    assert "key issued" not in namenode.log.read_text().rpartition("datanode joined")[2]
