"""`dfs export`, and every other command with what it offers."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import fsspec
import pytest

from dfslib.client.trees import moving
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import ROOT, Cluster, MakeCluster, free_ports
from tests.deadline import DEADLINE_S

DFS = [sys.executable, str(ROOT / "dfs.py")]
TOP = "/machines/alice/photos"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("photos") / "a=b"
    (folder / "2024").mkdir(parents=True)
    (folder / "2024/one.txt").write_text("one\n")
    (folder / "2024/two.txt").write_bytes(b"two\n" * 100_000)
    (folder / "2024/two.txt").chmod(0o640)
    os.setxattr(folder / "2024/two.txt", "user.colour", b"blue")
    os.utime(folder / "2024/one.txt", ns=(1, 1_700_000_000_123_456_789))
    (folder / "2024/link").symlink_to("one.txt")
    return folder


def run(cluster: Cluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "DFS_URL": cluster.url}
    return subprocess.run([*DFS, *arguments], env=environment, capture_output=True, text=True, check=False)


def said(cluster: Cluster, *arguments: str) -> str:
    done = run(cluster, *arguments)
    assert (done.returncode, done.stderr) == (0, ""), done
    return done.stdout


@pytest.fixture(scope="module")
def exported(cluster: Cluster, folder: Path) -> Iterator[Cluster]:
    (port,) = free_ports(1)
    process = subprocess.Popen(
        [
            *DFS,
            "export",
            f"{folder}={TOP}",
            f"{folder / '2024'}=/more:ro",
            "127.0.0.1",
            str(cluster.namenode.port),
            f"--port={port}",
        ],
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert process.stdout is not None
    assert process.stdout.readline() == f"the exporter serves at http://127.0.0.1:{port}/, until Ctrl-C\n"
    assert call(f"http://127.0.0.1:{port}", "GET", "/healthz").status == 200, "it is offered"
    yield cluster
    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, out, err) == (0, "", "")


@pytest.fixture(scope="module")
def shared(cluster: Cluster) -> Iterator[Path]:
    """The folder that is /rw, to be written."""
    exporter = Exporter(cluster, "/rw:rw")
    exporter.start()
    yield exporter.root
    exporter.stop()


@pytest.fixture(scope="module")
def away(cluster: Cluster) -> None:
    """The exporter of /away has gone."""
    exporter = Exporter(cluster, "/away", "away")
    exporter.start()
    exporter.stop()


def test_commands_need_to_know_nothing(exported: Cluster, folder: Path, tmp_path: Path) -> None:
    assert said(exported, "find", TOP, "--name", "one.txt") == f"{TOP}/2024/one.txt\n"
    assert said(exported, "ls", f"{TOP}/2024").split() == ["link", "one.txt", "two.txt"]
    assert said(exported, "cat", "/more/one.txt", f"{TOP}/2024/link") == "one\none\n"
    assert "1700000000123456789" in said(exported, "stat", "--json", f"{TOP}/2024/one.txt")
    assert said(exported, "du", "-s", f"{TOP}/2024").split()[0].startswith("39")
    assert said(exported, "tail", "-n1", f"{TOP}/2024/two.txt") == "two\n"
    assert said(exported, "diff", f"dfs:{TOP}", f"{folder}") == ""
    said(exported, "get", "-r", f"{TOP}/2024", str(tmp_path))
    assert (tmp_path / "2024/two.txt").read_bytes() == (folder / "2024/two.txt").read_bytes()
    said(exported, "cp", f"{TOP}/2024/one.txt", "/one.txt")
    assert said(exported, "cat", "/one.txt") == "one\n"
    assert f"{TOP} " in said(exported, "status")
    moved = run(exported, "mv", "/one.txt", f"{TOP}/one.txt")
    assert (moved.returncode, said(exported, "cat", "/one.txt")) == (1, "one\n")
    refused = run(exported, "rm", f"{TOP}/2024/one.txt")
    assert refused.returncode == 1
    assert "Read-only" in refused.stderr


def test_what_is_adopted_is_in_the_cluster(exported: Cluster, folder: Path) -> None:
    said(exported, "adopt", f"{TOP}/2024", "/photos/2024")
    assert said(exported, "diff", "dfs:/photos/2024", f"dfs:{TOP}/2024") == ""
    assert "blue" in said(exported, "xattr", "get", "/photos/2024/two.txt", "user.colour")
    assert '"skipped": 3' in said(exported, "adopt", "--json", f"{TOP}/2024", "/photos/2024")
    (folder / "2024/one.txt").write_text("other\n")
    said(exported, "adopt", f"{TOP}/2024", "/photos/2024")
    assert said(exported, "cat", "/photos/2024/one.txt") == "other\n"
    said(exported, "adopt", f"{TOP}/2024/one.txt", "/photos/")
    assert said(exported, "cat", "/photos/one.txt") == "other\n"


@pytest.mark.parametrize("command", ["adopt /away /copy", "sync dfs:/away dfs:/copy"])
def test_no_empty_copy_is_made_of_an_export_that_is_away(cluster: Cluster, away: None, command: str) -> None:
    failed = run(cluster, *command.split())
    assert (failed.returncode, call(cluster.url, "HEAD", "/fs/copy").status) == (1, 404), failed


def test_fsspec_moves_out_of_an_export_only_what_it_has_copied(cluster: Cluster, shared: Path, monkeypatch) -> None:
    (source := shared / "moved").mkdir()
    (source / "early").write_text("early")
    os.utime(source / "early", (1000, 1000))
    copy_trees = moving.copy_trees

    def copy_then_write(*arguments):
        summary = copy_trees(*arguments)
        (source / "late").write_text("late")
        return summary

    fs = fsspec.filesystem("dfs", host="127.0.0.1", port=cluster.namenode.port)
    with monkeypatch.context() as patches:
        patches.setattr(moving, "copy_trees", copy_then_write)
        with pytest.raises(OSError, match="not removed"):
            fs.mv("/rw/moved", "/interrupted", recursive=True)
    fs.mv("/rw/moved", "/arrived", recursive=True)
    assert (fs.cat("/arrived/late"), fs.info("/arrived/early")["mtime"], source.exists()) == (b"late", 1000, False)


KILLED = """
import os
from dfslib.cli.starting import main
from dfslib.client.trees.remote_side import RemoteSide
digest = RemoteSide.digest
RemoteSide.digest = lambda side, path, moved: os.kill(os.getpid(), 9) if path == "b" else digest(side, path, moved)
main()
"""
"""`dfs`, which dies when it has copied `b` and not checked it."""


def test_an_adopt_that_is_killed_is_finished_by_the_next_one(exported: Cluster, folder: Path, tmp_path: Path) -> None:
    (source := folder / "2025").mkdir()
    for name in "abc":
        (source / name).write_bytes(os.urandom(100_000))
    adopt = ["adopt", "--url", exported.url, "-j1", "--json", f"{TOP}/2025", "/2025"]
    assert subprocess.run([sys.executable, "-c", KILLED, *adopt], cwd=ROOT, check=False).returncode == -signal.SIGKILL
    assert '"skipped": 1' in said(exported, *adopt), "only what was checked counts as done"
    said(exported, "get", "-r", "/2025", str(tmp_path))
    subprocess.run(["diff", "-r", source, tmp_path / "2025"], check=True)


PACED = """
import atexit, sys
from dfslib.cli.starting import main
from dfslib.client.parallel import Tally
waits = []
Tally._await_turn = lambda tally, duration_s: waits.append(duration_s)
atexit.register(lambda: print(round(sum(waits) * (1 << 20)), file=sys.stderr))
main()
"""
"""`dfs`, which does not wait for its turns at 1M a second, and tells at its end for how many bytes it would have."""
SIZES = {"long": 1_000_000, "short": 1000}


@pytest.mark.parametrize(
    ("command", "times"),
    [
        ("adopt /rw/A /B", 3),  # copied, and read on both sides
        ("sync dfs:/rw/A dfs:/B", 1),
        ("sync -c dfs:/rw/A LOCAL", 1),
        ("cp -r /rw/A /rw/B", 1),
        ("cp /rw/A/long /rw/A/short /", 1),
        ("mv /rw/A /B", 3),
        ("mv dfs:/rw/A LOCAL.moved", 2),
        ("get /rw/A/long /rw/A/short -", 1),
        ("put - /B", 1),
    ],
)
def test_a_limit_holds_for_all_that_moves(cluster: Cluster, shared: Path, command: str, times: int) -> None:
    (source := shared / uuid4().hex).mkdir()
    for name, size in SIZES.items():
        (source / name).write_bytes(os.urandom(size))
    words = command.replace("/A", f"/{source.name}").replace("/B", f"/{source.name}.b").replace("LOCAL", str(source))
    done = subprocess.run(
        [sys.executable, "-c", PACED, *words.split(), "--bwlimit", "1M", "--url", cluster.url],
        input=bytes(sum(SIZES.values())),
        cwd=ROOT,
        capture_output=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, b"%d\n" % (times * sum(SIZES.values())))


def test_a_move_over_the_border_keeps_times_and_attributes(cluster: Cluster, shared: Path) -> None:
    (shared / "out/sub").mkdir(parents=True)
    (shared / "out/link").symlink_to("sub/file")
    (file := shared / "out/sub/file").write_bytes(content := os.urandom(300_000))
    file.chmod(0o640)
    os.utime(file, ns=(1, 1_700_000_000_123_456_789))
    os.setxattr(file, "user.colour", b"blue")
    said(cluster, "mv", "/rw/out", "/moved")
    assert not (shared / "out").exists()
    said(cluster, "mv", "/moved", "/rw/back")
    said(cluster, "mv", "/rw/back/link", "/link")
    said(cluster, "mv", "/rw/back/sub/file", "/file")
    said(cluster, "mv", "/link", "/file", "/rw")
    assert {"moved", "link", "file"} & set(said(cluster, "ls", "/").split()) == set()
    back = shared / "file"
    assert ((shared / "link").readlink(), back.read_bytes()) == (Path("sub/file"), content)
    found = back.stat().st_mode & 0o777, back.stat().st_mtime_ns, os.getxattr(back, "user.colour")
    assert found == (0o640, 1_700_000_000_123_456_789, b"blue")
    assert "No such file" in run(cluster, "mv", "/rw/none", "/none").stderr


@pytest.mark.parametrize("command", ["/outer/sub/file /inner", "ROOT/sub/file dfs:/inner", "dfs:/outer/sub ROOT"])
def test_a_file_is_not_moved_onto_itself(make_cluster: MakeCluster, command: str) -> None:
    """Its only copy would be removed: two exports may have one file, and so has the exporter's own disk."""
    cluster = make_cluster(0)
    exporter = Exporter(cluster, "/outer:rw\n/inner:rw")
    (inner := exporter.root / "sub").mkdir()
    (inner / "file").write_text("the only one")
    exporter.env["DFS_EXPORT_ROOT"] = f"{exporter.root}\n{inner}"
    exporter.start()
    done = run(cluster, "mv", *command.replace("ROOT", str(exporter.root)).split())
    exporter.stop()
    assert (inner / "file").read_text() == "the only one"
    assert (done.returncode, "the same file" in done.stderr) == (1, True), done


@pytest.mark.parametrize(
    "words",
    [
        *("nowhere=/x", "/tmp=x", "/tmp=/x:RW", "/tmp=/x,rw", "/tmp=/", "/tmp=/a/../b", "/tmp=/a\n/b"),
        *("/=/x", "/usr=/a /usr=/a/b", "/tmp=/x --public-url=nowhere"),
        *("host", "/tmp=/x 8180", "/tmp=/x host 0", "/tmp=/x host other", "/tmp=/x ho/st"),
    ],
)
def test_what_makes_no_sense_is_refused_in_the_words_that_were_typed(cluster: Cluster, words: str) -> None:
    refused = run(cluster, "export", *words.split(" "))
    assert (refused.returncode, "DFS_" in refused.stderr) == (2, False), refused


def test_who_is_refused_its_path_does_not_say_that_it_serves(cluster: Cluster, folder: Path, tmp_path: Path) -> None:
    assert call(cluster.url, "PUT", "/fs/taken", b"").status == 201
    refused = run(cluster, "export", f"{folder}=/taken", "--data-dir", str(tmp_path))
    assert (refused.returncode, refused.stdout) == (1, ""), refused


def test_neither_the_whole_machine_nor_the_key_is_exported(cluster: Cluster, tmp_path: Path) -> None:
    for folder, reason in (("/", "choose a folder"), (tmp_path, "holds this exporter's key")):
        refused = run(cluster, "export", f"{folder}=/x", "--data-dir", str(tmp_path / "state"), cluster.url)
        assert (refused.returncode != 0, reason in refused.stderr) == (True, True), refused


def test_an_exporter_of_another_cluster_says_where_its_key_is(cluster: Cluster, make_cluster: MakeCluster) -> None:
    before = Exporter(make_cluster(1), "/before")
    before.start()
    before.stop()
    state = before.env["DFS_EXPORT_STATE"]
    refused = run(cluster, "export", f"{before.root}=/before", "--data-dir", state, cluster.url)
    assert (refused.returncode, f"remove {state}" in refused.stderr) == (1, True), refused


def test_no_folder_is_exported_by_a_link_that_others_may_have_made(cluster: Cluster, tmp_path: Path) -> None:
    for name in ("shared", "secret"):
        (tmp_path / name).mkdir()
    (tmp_path / "shared" / "public").symlink_to("../secret")
    folders = f"{tmp_path}/shared=/s:rw", f"{tmp_path}/shared/public=/p"
    refused = run(cluster, "export", *folders, "--data-dir", str(tmp_path / "state"), cluster.url)
    assert (refused.returncode != 0, "inside a writable export" in refused.stderr) == (True, True), refused
