"""The volume plugin as Docker talks to it: JSON over a unix socket, and real mounts behind it."""

from __future__ import annotations

import http.client
import json
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.plain_http import read_file
from tests.cluster.harness.real_cluster import ROOT, Cluster, MakeCluster, wait_until
from tests.cluster.harness.tls_cluster import TlsCluster, running
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import attempt, run

SWAP = """
import ctypes, sys
libc = ctypes.CDLL(None, use_errno=True)
while True:
    if libc.renameat2(-100, f"{sys.argv[1]}/v".encode(), -100, f"{sys.argv[1]}/link".encode(), 2):
        sys.exit(ctypes.get_errno())
"""


class Plugin:
    """A `dfs.py volume-plugin` process with its state in a folder."""

    def __init__(self, url: str, folder: Path, *options: str) -> None:
        self.options = options
        self.url = url
        self.folder = folder
        self.socket = folder / "dfs.sock"
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def mountpoint(self) -> Path:
        return self.folder / "state" / "mnt"

    @property
    def mounted(self) -> bool:
        return f" {self.mountpoint} " in Path("/proc/self/mountinfo").read_text()

    def start(self) -> None:
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [
                    sys.executable, str(ROOT / "dfs.py"), "--url", self.url, "volume-plugin",
                    "--socket", str(self.socket), "--folder", str(self.folder / "state"), "-o", "timeout=3",
                    *self.options,
                ],
                stderr=log,
            )  # fmt: skip
        wait_until(lambda: self.answers(), "the plugin answers")

    def answers(self) -> bool:
        try:
            implemented: list[str] = self("Plugin.Activate")["Implements"]
        except OSError:
            return False
        return implemented == ["VolumeDriver"]

    def end(self, number: signal.Signals) -> int:
        assert self.process is not None
        self.process.send_signal(number)
        return self.process.wait(DEADLINE_S)

    def __call__(self, method: str, **request: Any) -> dict[str, Any]:
        connection = http.client.HTTPConnection("localhost")
        connection.sock = socket.socket(socket.AF_UNIX)
        try:
            connection.sock.settimeout(60)
            connection.sock.connect(str(self.socket))
            connection.request("POST", f"/{method}", body=json.dumps(request))
            answer: dict[str, Any] = json.loads(connection.getresponse().read())
            return answer
        finally:
            connection.close()

    def driver(self, method: str, **request: Any) -> dict[str, Any]:
        answer = self(f"VolumeDriver.{method}", **request)
        assert answer["Err"] == ""
        return answer


@pytest.fixture
def make_plugin(tmp_path: Path) -> Iterator[Callable[[str], Plugin]]:
    made: list[Plugin] = []
    definitions = f"/volumes/.docker/{uuid4()}"  # tests share a cluster

    def make(url: str, *options: str) -> Plugin:
        folder = tmp_path / f"plugin{len(made)}"
        folder.mkdir()
        made.append(Plugin(url, folder, "--definitions", definitions, *options))
        made[-1].start()
        return made[-1]

    yield make
    for plugin in made:
        if plugin.process is not None and plugin.process.poll() is None:
            plugin.end(signal.SIGTERM)
        for line in reversed(Path("/proc/self/mountinfo").read_text().splitlines()):
            if line.split(" ")[4].startswith(f"{plugin.folder}/"):
                run(["umount", "-l", line.split(" ")[4]])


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
    plugin.driver("Create", Name="web", Opts={"subdir": "/projects"})
    plugin.driver("Create", Name="web", Opts={"subdir": "/projects/"})
    plugin.driver("Create", Name="plain", Opts=None)
    assert "subdir=/projects" in plugin("VolumeDriver.Create", Name="web", Opts={"subdir": "/other"})["Err"]
    assert plugin.driver("Get", Name="web")["Volume"]["Status"] == {"subdir": "/projects", "users": 0}
    assert not plugin.mounted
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
    assert not plugin.mounted
    plugin.driver("Remove", Name="web")
    assert [volume["Name"] for volume in plugin.driver("List")["Volumes"]] == ["plain"]
    assert "no volume" in plugin("VolumeDriver.Mount", Name="web", ID="x")["Err"]


def test_of_two_hosts_that_create_one_name_one_wins(cluster, make_plugin) -> None:
    plugins = {subdir: make_plugin(cluster.url) for subdir in ("/one", "/two")}
    with ThreadPoolExecutor() as pool:
        for name in (f"v{number}" for number in range(10)):
            answers = {
                subdir: pool.submit(plugin, "VolumeDriver.Create", Name=name, Opts={"subdir": subdir})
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
        ("v", {"token_file": "relative"}), ("v", {"token_file": "/a,allow_other"}),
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
    assert not plugin.mounted


def test_each_volume_may_have_a_token_of_its_own(
    make_cluster: MakeCluster, make_plugin: Callable[[str], Plugin], tmp_path: Path
) -> None:
    """Those with the same one share a mount, which goes with the last of them."""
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
    plugin.driver("Create", Name="none", Opts={})
    assert "token_file=" in plugin("VolumeDriver.Create", Name="reads", Opts={})["Err"]
    assert "Permission denied" in plugin("VolumeDriver.Mount", Name="none", ID="x")["Err"]
    places = {name: plugin.driver("Mount", Name=name, ID="x")["Mountpoint"] for name in ("reads", "writes", "more")}
    assert run(f"cat {places['reads']}/f") == "content\n"
    assert "Read-only" in attempt(f"mkdir {places['reads']}/d").stderr
    run(f"mkdir {places['writes']}/d {places['more']}/d")
    trees = [place for place in mounts_below(plugin.folder) if "/mnt-" in place]
    assert len(trees) == 2
    plugin.driver("Unmount", Name="writes", ID="x")
    run(f"mkdir {places['more']}/e")
    for name in ("more", "reads", "none"):
        plugin.driver("Unmount", Name=name, ID="x")
    assert mounts_below(plugin.folder) == []


def test_tenants_have_volumes_that_none_of_the_others_reaches(
    make_cluster: MakeCluster, make_plugin: Callable[[str], Plugin], tmp_path: Path
) -> None:
    cluster = make_cluster(1)
    with administering(cluster) as keeper:
        for name in ("one", "two", "plugin"):
            (tmp_path / name).write_text(keeper.create_token(f"/{name}").token)
    plugin, places = make_plugin(cluster.url, "-o", f"token_file={tmp_path}/plugin", "--definitions", "/plugin"), {}
    for name in ("one", "two"):
        options = {"token_file": str(tmp_path / name), "subdir": f"/{name}/web"}
        plugin.driver("Create", Name=name, Opts=options)
        places[name] = plugin.driver("Mount", Name=name, ID="x")["Mountpoint"]
        run(f"echo {name} > {places[name]}/f; cat {places[name]}/f")
    plugin.driver("Create", Name="theirs", Opts={"token_file": str(tmp_path / "one"), "subdir": "/two/web"})
    assert "/two/web: Permission denied" in plugin("VolumeDriver.Mount", Name="theirs", ID="x")["Err"]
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
    assert list(plugin.mountpoint.iterdir()) == []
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
    cluster: Cluster, make_plugin: Callable[[str], Plugin], tmp_path: Path
) -> None:
    host = tmp_path / "host"
    host.mkdir()
    plugin = make_plugin(cluster.url)
    with HttpNameNode(cluster.url) as tree:
        tree.mkdir("/volumes/real/sub", parents=True)
        for name, target in (("absolute", host), ("relative", "../../../../.." + str(host)), ("within", "real")):
            tree.symlink(str(target), f"/volumes/{name}")
        for subdir in ("absolute", "relative", "within", "absolute/made", "within/sub"):
            plugin.driver("Create", Name=subdir.replace("/", "-"), Opts={"subdir": f"/volumes/{subdir}"})
            assert "is a symbolic link" in plugin("VolumeDriver.Mount", Name=subdir.replace("/", "-"), ID="x")["Err"]
    assert list(host.iterdir()) == []
    assert not [line for line in mounts_below(plugin.folder) if not line.endswith("/mnt")]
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
        assert "is a symbolic link" in plugin("VolumeDriver.Mount", Name="kept", ID="two")["Err"]
        tree.rm("/volumes/kept")
        new = Path(plugin.driver("Mount", Name="kept", ID="two")["Mountpoint"])
        assert new != place
        assert plugin.driver("Mount", Name="kept", ID="three")["Mountpoint"] == str(new)
        run(f"echo new > {new}/g; echo old > {place}/h")
        assert [str(entry) for entry in tree.ls("/volumes/kept")] == ["g"]
        assert [str(entry) for entry in tree.ls("/volumes/moved")] == ["f", "h"]
    assert list(host.iterdir()) == []
    for user in ("one", "two", "three"):
        plugin.driver("Unmount", Name="kept", ID=user)
    assert mounts_below(plugin.folder) == []


def test_a_link_that_comes_and_goes_leads_nowhere_either(
    cluster: Cluster, make_plugin: Callable[[str], Plugin], tmp_path: Path
) -> None:
    host = tmp_path / "host"
    host.mkdir()
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="v", Opts={"subdir": "/race/v/sub"})
    plugin.driver("Create", Name="holds", Opts={})
    plugin.driver("Mount", Name="holds", ID="one")
    with HttpNameNode(cluster.url) as tree:
        tree.mkdir("/race/v/sub", parents=True)
        tree.symlink(str(host), "/race/link")
    swapping = subprocess.Popen([sys.executable, "-c", SWAP, str(plugin.mountpoint / "race")])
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


def mounts_below(folder: Path) -> list[str]:
    places = [line.split(" ")[4] for line in Path("/proc/self/mountinfo").read_text().splitlines()]
    return [place for place in places if place.startswith(f"{folder}/")]


def test_what_the_last_container_wrote_outlasts_an_outage(
    make_cluster: MakeCluster, make_plugin: Callable[[str], Plugin]
) -> None:
    cluster = make_cluster(1)
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="job", Opts=None)
    place = plugin.driver("Mount", Name="job", ID="one")["Mountpoint"]
    with Path(place, "out").open("wb", buffering=0) as file, suppress(OSError):
        cluster.namenode.pause()
        file.write(b"result")
        file.close()
    plugin.driver("Unmount", Name="job", ID="one")
    assert plugin.mounted
    cluster.namenode.resume()
    wait_until(lambda: read_file(cluster.url, "/fs/volumes/job/out").body == b"result", "it is written")
    plugin.driver("Remove", Name="job")
    assert not plugin.mounted


def test_no_volume_is_in_use_when_the_host_has_started_anew(
    cluster: Cluster, make_plugin: Callable[[str], Plugin]
) -> None:
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name="left", Opts=None)
    place = plugin.driver("Mount", Name="left", ID="one")["Mountpoint"]
    plugin.end(signal.SIGKILL)
    run(["umount", place, str(plugin.mountpoint)])
    plugin.start()
    plugin.driver("Remove", Name="left")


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
        assert "only an administrator" in plugin("VolumeDriver.Create", Name="web", Opts={"size": "9M"})["Err"]
        assert [(one.path, one.max_bytes) for one in admin.projects()] == [("/volumes/web", 2 << 20)]
