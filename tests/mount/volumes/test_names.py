"""Which names exist for Docker: in an outage, without a token, and after the import of older definitions."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.real_cluster import wait_until

CREATED = "2026-03-04T05:06:07Z"


def test_in_an_outage_only_known_names_exist(make_cluster, make_plugin):
    cluster = make_cluster(1)
    one, two = make_plugin(cluster.url), make_plugin(cluster.url)
    one.driver("Create", Name="db")
    wait_until(lambda: (two.state / "known.json").exists(), "the other host learns of it without being asked")
    cluster.namenode.kill()
    two.end(signal.SIGKILL)
    two.start()
    assert "no volume" in two.error("Get", Name="unrelated")
    assert two.driver("Get", Name="db")["Volume"]["Status"]["subdir"] == "/volumes/db"
    assert two.names() == ["db"]
    cluster.namenode.start()
    cluster.wait_alive()
    one.driver("Create", Name="new")
    assert two.driver("Get", Name="new")["Volume"]["Name"] == "new"
    assert two.names() == ["db", "new"]


@pytest.mark.parametrize("data", [False, True])
def test_removal_reaches_other_hosts(cluster, make_plugin, definitions, data):
    plugin = make_plugin(cluster.url)
    with HttpNameNode(cluster.url) as dfs:
        for name in ("listed", "looked-up"):
            plugin.driver("Create", Name=name)
            dfs.remove_volume(name, data=data, definitions=definitions)
    assert "no volume" in plugin.error("Get", Name="looked-up")
    assert plugin.names() == []


def test_volume_that_the_cluster_has_lost_does_not_become_local(cluster, make_cluster, make_plugin):
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="lost")
    plugin.end(signal.SIGTERM)
    plugin.url = make_cluster(1).url
    plugin.start()
    assert (plugin.error("Get", Name="lost"), plugin.names()) == ("", ["lost"])
    assert "docker volume rm lost" in plugin.error("Mount", Name="lost", ID="x")
    plugin.driver("Remove", Name="lost")
    assert plugin.names() == []


def test_without_a_working_token_nothing_is_created_or_forgotten(make_cluster, make_plugin, tmp_path):
    cluster, file = make_cluster(1), tmp_path / "token"
    with administering(cluster) as admin:
        good, narrow = admin.create_token("/volumes").token, admin.create_token("/elsewhere").token
    file.write_text(good)
    plugin = make_plugin(cluster.url, "-o", f"token_file={file}")
    plugin.driver("Create", Name="db")
    for token in (narrow, good[:-4] + "AAAA", ""):
        file.write_text(token)
        assert "token" in plugin.error("Create", Name="new")
        assert "no volume" in plugin.error("Get", Name="new")
        assert (plugin.error("Get", Name="db"), plugin.names()) == ("", ["db"])
    file.write_text(good)
    plugin.mount("db")


def write_shared(dfs, definitions, **volumes):
    dfs.mkdir(definitions, parents=True)
    entries = {name: {"created": CREATED, **fields} for name, fields in volumes.items()}
    dfs.tee(f"{definitions}/volumes.json", json.dumps(entries).encode())


def old_host(make_plugin, url, **volumes):
    """Return a plugin that has not started, with the state of 0.3.0."""
    plugin = make_plugin(url, start=False)
    plugin.state.mkdir()
    entries = [{"name": name, "created": CREATED, "users": ["stale"], **fields} for name, fields in volumes.items()]
    (plugin.state / "volumes.json").write_text(json.dumps(entries))
    return plugin


def test_old_definitions_migrate_once_and_removed_ones_do_not_return(cluster, make_plugin, definitions):
    kept, gone, later = ({"subdir": f"/old/{name}"} for name in ("kept", "gone", "later"))
    private = {"subdir": "/old/private", "token_file": "/etc/dfs/web.token"}
    copy = {
        name: {**fields, "is_shared": True} for name, fields in {"kept": kept, "gone": gone, "later": later}.items()
    }
    hosts = [old_host(make_plugin, cluster.url, **copy, reserved={"subdir": ""}) for _ in range(3)]
    with HttpNameNode(cluster.url) as dfs:
        write_shared(dfs, definitions, kept=kept, later=later, private=private, gone={**gone, "is_removed": True})
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host.start(), hosts[:2]))
        assert hosts[0].driver("Get", Name="private")["Volume"]["CreatedAt"] == CREATED
        (hosts[0].mount("kept") / "f").write_text("in a directory that the first mount creates")
        assert [(one.name, one.subdir, one.token_file, one.access) for one in dfs.volumes(definitions=definitions)] == [
            ("kept", "/old/kept", None, "exclusive"),
            ("later", "/old/later", None, "exclusive"),
            ("private", "/old/private", "/etc/dfs/web.token", "exclusive"),
        ]
        hosts[1].driver("Remove", Name="later")
        dfs.set_volume("kept", access="shared", definitions=definitions)
        hosts[2].start()
        wait_until(lambda: all(host.names() == ["kept", "private"] for host in hosts), "all hosts agree")
        wait_until(lambda: not any((host.state / "volumes.json").exists() for host in hosts), "all have migrated")
        assert [one.access for one in dfs.volumes(definitions=definitions)] == ["shared", "exclusive"]
        assert [str(entry) for entry in dfs.ls(definitions)] == ["volumes.json.migrated"]


def test_host_keeps_a_definition_that_differs_from_the_clusters(cluster, make_plugin, definitions):
    plugin = old_host(make_plugin, cluster.url, web={"subdir": "/mine"}, solo={"subdir": "/solo"})
    with HttpNameNode(cluster.url) as dfs:
        write_shared(dfs, definitions, web={"subdir": "/theirs"})
        plugin.start()
        (plugin.mount("web") / "f").write_text("mine")
        plugin.driver("Unmount", Name="web", ID="one")
        assert dfs.cat("/mine/f") == b"mine"
        assert [one.subdir for one in dfs.volumes(definitions=definitions)] == ["/solo", "/theirs"]
    plugin.end(signal.SIGTERM)
    plugin.start()
    assert plugin.driver("Get", Name="web")["Volume"]["Status"]["subdir"] == "/mine"
    plugin.driver("Remove", Name="web")
    assert plugin.driver("Get", Name="web")["Volume"]["Status"]["subdir"] == "/theirs"


def test_old_definitions_exist_before_the_cluster_answers(make_cluster, make_plugin):
    cluster = make_cluster(1)
    cluster.namenode.kill()
    plugin = old_host(make_plugin, cluster.url, db={"subdir": "/db", "is_shared": True})
    plugin.start()
    assert plugin.names() == ["db"]
    cluster.namenode.start()
    cluster.wait_alive()
    plugin.mount("db")


@pytest.mark.parametrize("content", [b"{", b'{"v": {"subdir": "/", "created": "", "token_file": "/a,suid"}}'])
def test_damaged_definitions_are_not_defined_over(cluster, make_plugin, definitions, content):
    with HttpNameNode(cluster.url) as dfs:
        dfs.mkdir(definitions, parents=True)
        dfs.tee(f"{definitions}/volumes.json", content)
        plugin = make_plugin(cluster.url)
        assert "repair or delete" in plugin.error("Create", Name="v")
        write_shared(dfs, definitions, v={"subdir": "/repaired"})
    assert plugin.driver("Get", Name="v")["Volume"]["Status"]["subdir"] == "/repaired"


def test_each_new_engine_is_made_to_discover_the_plugin(cluster, make_plugin):
    plugin = make_plugin(cluster.url)
    requests = plugin.folder / "docker.sock.log"
    for _ in range(2):
        requests.write_text("")
        engine = plugin.engine()
        wait_until(lambda: "GET /volumes " in requests.read_text(), "the engine is asked for its volumes")
        engine.crash()
