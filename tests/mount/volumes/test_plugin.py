"""The volume plugin as Docker talks to it: JSON over a unix socket, and real mounts behind it."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.plain_http import read_file
from tests.cluster.harness.real_cluster import ROOT, Cluster, MakeCluster, wait_until
from tests.cluster.harness.tls_cluster import TlsCluster, running
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import attempt, run
from tests.mount.volumes.host import Plugin

SWAP = """
import ctypes, sys
libc = ctypes.CDLL(None, use_errno=True)
while True:
    if libc.renameat2(-100, f"{sys.argv[1]}/v".encode(), -100, f"{sys.argv[1]}/link".encode(), 2):
        sys.exit(ctypes.get_errno())
"""


def test_volumes_of_a_cluster_that_speaks_https(tmp_path: Path, make_plugin: Callable[[str], Plugin]) -> None:
    folder = tmp_path / "tls"
    folder.mkdir()
    with running(TlsCluster(folder, 1)) as cluster:
        plugin = make_plugin(cluster.url)
        plugin.driver("Create", Name="web", Opts=None)
        web = plugin.driver("Mount", Name="web", ID="one")["Mountpoint"]
        run(f"echo here > {web}/f")
        plugin.driver("Unmount", Name="web", ID="one")
        with HttpNameNode(cluster.url) as dfs:
            assert dfs.cat("/volumes/web/f") == b"here\n"


def test_volumes_are_directories_of_the_tree(cluster: Cluster, make_plugin: Callable[[str], Plugin]) -> None:
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="web", Opts={"subdir": "/projects", "create": "true"})
    plugin.driver("Create", Name="web", Opts={"subdir": "/projects/"})
    plugin.driver("Create", Name="plain", Opts=None)
    assert "subdir=/projects" in plugin("VolumeDriver.Create", Name="web", Opts={"subdir": "/other"})["Err"]
    assert plugin.driver("Get", Name="web")["Volume"]["Status"] == {"subdir": "/projects", "users": 0}
    assert not plugin.mounts()
    web = Path(plugin.driver("Mount", Name="web", ID="one")["Mountpoint"])
    assert plugin.driver("Mount", Name="web", ID="two")["Mountpoint"] == str(web)
    plain = Path(plugin.driver("Mount", Name="plain", ID="three")["Mountpoint"])
    run(f"echo shared > {web}/f; echo own > {plain}/g")
    listed = run([sys.executable, str(ROOT / "dfs.py"), "--url", cluster.url, "ls", "/projects", "/volumes/plain"])
    assert "f" in listed.split()
    assert "g" in listed.split()
    assert "in use" in plugin("VolumeDriver.Remove", Name="web")["Err"]
    plugin.driver("Unmount", Name="web", ID="one")
    plugin.driver("Unmount", Name="plain", ID="three")
    assert run(f"cat {web}/f") == "shared\n"
    plugin.driver("Unmount", Name="web", ID="two")
    assert not plugin.mounts()
    plugin.driver("Remove", Name="web")
    assert [volume["Name"] for volume in plugin.driver("List")["Volumes"]] == ["plain"]
    assert "no volume" in plugin("VolumeDriver.Mount", Name="web", ID="x")["Err"]


def test_of_two_hosts_that_create_one_name_one_wins(cluster, make_plugin) -> None:
    plugins = {subdir: make_plugin(cluster.url) for subdir in ("/one", "/two")}
    with ThreadPoolExecutor() as pool:
        for name in (f"v{number}" for number in range(10)):
            answers = {
                subdir: pool.submit(plugin, "VolumeDriver.Create", Name=name, Opts={"subdir": subdir, "create": ""})
                for subdir, plugin in plugins.items()
            }
            (winner,) = [subdir for subdir, answer in answers.items() if not answer.result()["Err"]]
            for subdir, plugin in plugins.items():
                assert answers[subdir].result()["Err"] in ("", f"the volume {name} already exists with subdir={winner}")
                assert plugin.driver("Get", Name=name)["Volume"]["Status"]["subdir"] == winner


def test_bad_requests_change_nothing(cluster: Cluster, make_plugin: Callable[[str], Plugin]) -> None:
    plugin = make_plugin(cluster.url)
    for name, options in (
        ("", {}), ("a/b", {}), ("..", {}), ("v", {"subdir": "relative"}), ("v", {"subdir": "/a/../b"}),
        ("v", {"color": "red"}), ("v", {"size": "lots"}),
        ("v", {"subdir": "/typo"}), ("v", {"access": "all"}), ("v", {"uid": "postgres"}), ("v", {"mode": "999"}),
        ("v", {"token_file": "/no/such/file"}), ("v", {"token_file": "relative"}),
        ("v", {"token_file": "/a,allow_other"}),
    ):  # fmt: skip
        assert plugin("VolumeDriver.Create", Name=name, Opts=options)["Err"]
    assert plugin("VolumeDriver.Create", Name=5)["Err"]
    assert plugin.driver("List")["Volumes"] == []
    assert plugin.driver("Capabilities")["Capabilities"] == {"Scope": "global"}


def test_containers_go_on_while_the_plugin_is_restarted(cluster: Cluster, make_plugin: Callable[[str], Plugin]) -> None:
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="v", Opts={})
    place = Path(plugin.driver("Mount", Name="v", ID="one")["Mountpoint"])
    for number in (signal.SIGTERM, signal.SIGKILL):
        plugin.end(number)
        run(f"echo {number} > {place}/f; cat {place}/f")
        plugin.start()
        assert plugin.driver("Path", Name="v")["Mountpoint"] == str(place)
    plugin.driver("Unmount", Name="v", ID="one")
    assert not plugin.mounts()


def test_each_volume_may_have_a_token_of_its_own(
    make_cluster: MakeCluster, make_plugin: Callable[[str], Plugin], tmp_path: Path
) -> None:
    cluster = make_cluster(1)
    with administering(cluster) as keeper:
        keeper.mkdir("/volumes/reads", parents=True)
        keeper.tee("/volumes/reads/f", b"content\n")
        for rights in ("ro", "rw"):
            (tmp_path / rights).write_text(keeper.create_token(rights=rights).token)
        (tmp_path / "plugin").write_text(keeper.create_token("/volumes/.docker").token)
    plugin = make_plugin(cluster.url, "-o", f"token_file={tmp_path}/plugin")
    for name, rights in (("reads", "ro"), ("writes", "rw"), ("more", "rw")):
        plugin.driver("Create", Name=name, Opts={"token_file": str(tmp_path / rights)})
    assert "token_file=" in plugin("VolumeDriver.Create", Name="reads", Opts={})["Err"]
    assert "/volumes/none" in plugin.error("Create", Name="none", Opts={})
    places = {name: plugin.driver("Mount", Name=name, ID="x")["Mountpoint"] for name in ("reads", "writes", "more")}
    assert run(f"cat {places['reads']}/f") == "content\n"
    assert "Read-only" in attempt(f"mkdir {places['reads']}/d").stderr
    run(f"mkdir {places['writes']}/d {places['more']}/d")
    assert sorted(plugin.mounts()) == sorted(places.values())
    plugin.driver("Unmount", Name="writes", ID="x")
    run(f"mkdir {places['more']}/e")
    for name in ("more", "reads"):
        plugin.driver("Unmount", Name=name, ID="x")
    assert plugin.mounts() == []


def test_tenants_have_volumes_that_none_of_the_others_reaches(
    make_cluster: MakeCluster, make_plugin: Callable[[str], Plugin], tmp_path: Path
) -> None:
    cluster = make_cluster(1)
    with administering(cluster) as keeper:
        for name in ("one", "two", "plugin"):
            (tmp_path / name).write_text(keeper.create_token(f"/{name}").token)
    plugin, places = make_plugin(cluster.url, "-o", f"token_file={tmp_path}/plugin", definitions="/plugin"), {}
    for name in ("one", "two"):
        options = {"token_file": str(tmp_path / name), "subdir": f"/{name}/web", "create": "true"}
        plugin.driver("Create", Name=name, Opts=options)
        places[name] = plugin.driver("Mount", Name=name, ID="x")["Mountpoint"]
        run(f"echo {name} > {places[name]}/f; cat {places[name]}/f")
    assert plugin.error("Create", Name="theirs", Opts={"token_file": str(tmp_path / "one"), "subdir": "/two/web"})
    assert plugin.names() == ["one", "two"]
    for name in ("one", "two"):
        assert run(f"cat {places[name]}/f") == f"{name}\n"
        plugin.driver("Unmount", Name=name, ID="x")


def test_nothing_is_handed_out_while_the_cluster_is_away(
    make_cluster: MakeCluster, make_plugin: Callable[[str], Plugin]
) -> None:
    cluster = make_cluster(1)
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="v", Opts={})
    cluster.namenode.kill()
    assert plugin("VolumeDriver.Mount", Name="v", ID="one")["Err"]
    assert plugin.driver("Get", Name="v")["Volume"]["Status"]["users"] == 0
    assert plugin.mounts() == []
    cluster.namenode.start()
    cluster.wait_alive()
    place = Path(plugin.driver("Mount", Name="v", ID="one")["Mountpoint"])
    run(f"echo x > {place}/f")
    cluster.namenode.kill()
    assert plugin("VolumeDriver.Mount", Name="v", ID="two")["Err"]
    cluster.namenode.start()
    cluster.wait_alive()
    wait_until(lambda: not plugin("VolumeDriver.Mount", Name="v", ID="two")["Err"], "it is handed out again")


def test_no_symbolic_link_of_the_tree_leads_a_volume_to_the_host(
    cluster: Cluster, make_plugin: Callable[[str], Plugin], tmp_path: Path, definitions: str
) -> None:
    host = tmp_path / "host"
    host.mkdir()
    plugin = make_plugin(cluster.url)
    with HttpNameNode(cluster.url) as tree:
        tree.mkdir("/volumes/real/sub", parents=True)
        for name, target in (("absolute", host), ("relative", "../../../../.." + str(host)), ("within", "real")):
            tree.symlink(str(target), f"/volumes/{name}")
        for subdir in ("absolute", "relative", "within", "absolute/made", "within/sub"):
            name, path = subdir.replace("/", "-"), f"/volumes/{subdir}"
            assert "symbolic link" in plugin.error("Create", Name=name, Opts={"subdir": path, "create": "true"})
            tree.import_volume(name, path, definitions=definitions)
            assert "symbolic link" in plugin.error("Mount", Name=name, ID="x")
    assert list(host.iterdir()) == []
    assert plugin.mounts() == []
    assert {volume["Status"]["users"] for volume in plugin.driver("List")["Volumes"]} == {0}


def test_a_volume_stays_the_directory_that_was_opened(
    cluster: Cluster, make_plugin: Callable[[str], Plugin], tmp_path: Path
) -> None:
    host = tmp_path / "host"
    host.mkdir()
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="kept", Opts={})
    place = Path(plugin.driver("Mount", Name="kept", ID="one")["Mountpoint"])
    with HttpNameNode(cluster.url) as tree:
        tree.mv("/volumes/kept", "/volumes/moved")
        tree.symlink(str(host), "/volumes/kept")
        run(f"echo here > {place}/f")
        assert tree.cat("/volumes/moved/f") == b"here\n"
        assert plugin.mount("kept", "two") == place  # the containers of a host share one mount
        run(f"echo old > {place}/h")
        for user in ("one", "two"):
            plugin.driver("Unmount", Name="kept", ID=user)
        assert "symbolic link" in plugin.error("Mount", Name="kept", ID="two")
        tree.rm("/volumes/kept")
        assert "moved or deleted" in plugin.error("Mount", Name="kept", ID="two")
        tree.mkdir("/volumes/kept")
        new = Path(plugin.driver("Mount", Name="kept", ID="two")["Mountpoint"])
        assert new != place
        assert plugin.driver("Mount", Name="kept", ID="three")["Mountpoint"] == str(new)
        run(f"echo new > {new}/g")
        assert [str(entry) for entry in tree.ls("/volumes/kept")] == ["g"]
        assert [str(entry) for entry in tree.ls("/volumes/moved")] == ["f", "h"]
    assert list(host.iterdir()) == []
    for user in ("two", "three"):
        plugin.driver("Unmount", Name="kept", ID=user)
    assert plugin.mounts() == []


def test_a_link_that_comes_and_goes_leads_nowhere_either(
    cluster: Cluster, make_mount, make_plugin: Callable[[str], Plugin], tmp_path: Path
) -> None:
    host = tmp_path / "host"
    host.mkdir()
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="v", Opts={"subdir": "/race/v/sub", "create": "true"})
    with HttpNameNode(cluster.url) as tree:
        tree.symlink(str(host), "/race/link")
    swapping = subprocess.Popen([sys.executable, "-c", SWAP, str(make_mount(cluster.url).path / "race")])
    try:
        for _ in range(40):
            answer = plugin("VolumeDriver.Mount", Name="v", ID="x")
            if not answer["Err"]:
                assert run(["findmnt", "-n", "-o", "FSTYPE", "-M", answer["Mountpoint"]]) == "fuse.dfs\n"
                plugin.driver("Unmount", Name="v", ID="x")
        assert swapping.poll() is None
    finally:
        swapping.kill()
        swapping.wait(DEADLINE_S)
    assert list(host.iterdir()) == []


def test_what_the_last_container_wrote_outlasts_an_outage(
    make_cluster: MakeCluster, make_plugin: Callable[[str], Plugin]
) -> None:
    cluster = make_cluster(1)
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="job", Opts={"timeout": "1"})
    place = plugin.driver("Mount", Name="job", ID="one")["Mountpoint"]
    with Path(place, "out").open("wb", buffering=0) as file:
        file.write(b"res")
        cluster.namenode.pause()
        file.write(b"ult")
        with suppress(OSError):
            file.close()
    plugin.driver("Unmount", Name="job", ID="one")
    assert plugin.mounts()
    cluster.namenode.resume()
    wait_until(lambda: read_file(cluster.url, "/fs/volumes/job/out").body == b"result", "it is written")
    plugin.driver("Remove", Name="job")
    assert not plugin.mounts()


def test_no_volume_is_in_use_when_the_host_has_started_anew(
    cluster: Cluster, make_plugin: Callable[[str], Plugin]
) -> None:
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="left", Opts=None)
    place = plugin.driver("Mount", Name="left", ID="one")["Mountpoint"]
    plugin.end(signal.SIGKILL)
    plugin.signal_mounts(signal.SIGKILL)
    run(["umount", "-l", place])
    plugin.start()
    wait_until(lambda: not plugin.error("Remove", Name="left"), "the volume is removed")
    wait_until(lambda: not Path(place).exists(), "its mount point is removed")


def test_a_volume_with_a_size_is_a_project_that_the_plugin_cannot_enlarge(
    make_cluster: MakeCluster, make_plugin: Callable[[str], Plugin], tmp_path: Path
) -> None:
    cluster = make_cluster(1)
    with administering(cluster) as admin:
        (tmp_path / "token").write_text(admin.create_token("/volumes").token)
        plugin = make_plugin(cluster.url, "-o", f"token_file={tmp_path}/token")
        assert "must be a size" in plugin("VolumeDriver.Create", Name="web", Opts={"size": "big"})["Err"]
        plugin.driver("Create", Name="web", Opts={"size": "1M"})
        place = plugin.driver("Mount", Name="web", ID="x")["Mountpoint"]
        assert run(f"df --output=size {place}").split()[-1] == "1024"
        assert "quota exceeded" in attempt(f"head -c 2M /dev/zero > {place}/f").stderr
        plugin.driver("Unmount", Name="web", ID="x")
        admin.set_quota("/volumes/web", 2 << 20)
        plugin.driver("Create", Name="web", Opts={"size": "1M"})  # as Swarm does on every node
        plugin.driver("Remove", Name="web")
        assert "admin" in plugin("VolumeDriver.Create", Name="web", Opts={"size": "9M"})["Err"]
        assert [(one.path, one.max_bytes) for one in admin.projects()] == [("/volumes/web", 2 << 20)]


def test_options_work_as_people_type_them(cluster, make_plugin):
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="owned", Opts={"UID": " 999", "gid": "998 ", "mode": "0700", "Access": "Shared"})
    plugin.driver("Create", Name="reader", Opts={"subdir": "/volumes/owned", "ro": ""})
    place, reader = plugin.mount("owned"), plugin.mount("reader")
    assert run(f"stat -c %u:%g:%a {place}; echo rows > {place}/f; cat {reader}/f") == "999:998:700\nrows\n"
    assert "Read-only" in attempt(f"touch {reader}/g").stderr


def test_repeated_create_does_not_undo_volume_set(cluster, make_plugin, definitions):
    plugin = make_plugin(cluster.url)
    options = {"access": "exclusive", "timeout": "1m"}
    plugin.driver("Create", Name="set", Opts=options)
    with HttpNameNode(cluster.url) as dfs:
        dfs.set_volume("set", access="shared", timeout="none", definitions=definitions)
        plugin.driver("Create", Name="set", Opts=options)
        volume = dfs.volume("set", definitions=definitions)
    assert (volume.access, volume.timeout) == ("shared", None)


def test_timeout_option_limits_the_wait_in_an_outage(make_cluster, make_plugin):
    cluster = make_cluster(1)
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="soft", Opts={"timeout": "1s"})
    plugin.driver("Create", Name="hard", Opts={})
    soft, hard = plugin.mount("soft"), plugin.mount("hard")
    cluster.namenode.kill()
    with subprocess.Popen(f"echo x > {hard}/f && sync {hard}/f", shell=True) as waiting:
        assert "Input/output error" in attempt(f"touch {soft}/f && sync {soft}/f").stderr
        assert waiting.poll() is None
        cluster.namenode.start()
        assert waiting.wait(DEADLINE_S) == 0


@pytest.mark.parametrize("option", [["-o", "cache=lots"], ["--engine", "tcp://host:2375"]])
def test_invalid_settings_are_refused_at_the_start(make_plugin, tmp_path, option):
    command = [sys.executable, str(ROOT / "dfs.py"), "volume-plugin", "--folder", str(tmp_path / "state"), *option]
    done = attempt([*command, "--socket", str(tmp_path / "dfs.sock"), "--url", "http://127.0.0.1:1/"])
    assert (done.returncode, option[1] in done.stderr, list(tmp_path.iterdir())) == (2, True, [])
