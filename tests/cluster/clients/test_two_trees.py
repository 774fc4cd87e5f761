"""`cp`, `mv`, `sync` and `diff` between a local disk and DFS, both ways, and within DFS."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from dfslib.cli.main import main
from dfslib.client.namenode import HttpNameNode
from dfslib.client.trees import moving
from dfslib.client.trees.comparing import Options, Outcome, compare
from dfslib.client.trees.local_side import LocalSide
from dfslib.client.trees.sides import Side
from tests.cluster.clients.test_cli import tree
from tests.cluster.harness.real_cluster import ROOT, Cluster
from tests.unit.cli.command import Result, Run

ODD = ["plain", "two words", "new\nline", "*", "[a]", "-rf", ".hidden", "dfs:x", "caf\u00e9", os.fsdecode(b"\xff\xfe")]


@pytest.fixture
def dfs(cluster: Cluster) -> Iterator[HttpNameNode]:
    with HttpNameNode(cluster.url) as client:
        yield client
        for entry in client.ls():
            client.rm(entry, recursive=True)


@pytest.fixture
def run(
    cluster: Cluster,
    dfs: HttpNameNode,
    tmp_path: Path,
    capfdbinary: pytest.CaptureFixture[bytes],
    monkeypatch: pytest.MonkeyPatch,
) -> Run:
    monkeypatch.setenv("DFS_URL", cluster.url)
    monkeypatch.chdir(tmp_path)

    def call(*arguments: str) -> Result:
        capfdbinary.readouterr()
        status = main(list(arguments))
        sys.stdout.flush()
        captured = capfdbinary.readouterr()
        return Result(status, captured.out, captured.err.decode())

    return call


@pytest.fixture
def site(run: Run, tmp_path: Path) -> Path:
    """A tree with all that may be in one."""
    top = tmp_path / "site"
    for folder in ("", "empty", "a", "a/b"):
        (top / folder).mkdir()
        for name in ODD if folder != "empty" else ():
            (top / folder / name).write_bytes(os.fsencode(folder + name) * 1000)
    (top / "zero").touch(0o600)
    (top / "link").symlink_to("a/b")
    (top / "broken").symlink_to("nowhere")
    (top / "a").chmod(0o750)
    os.utime(top / "a", ns=(1, 10**18 + 1))
    return top


def ok(result: Result) -> str:
    assert (result.status, result.err) == (0, "")
    return result.out


def test_sync_there_and_back_and_within(run: Run, site: Path, tmp_path: Path) -> None:
    before = tree(site)
    ok(run("sync", "site", "dfs:/deep/site"))
    ok(run("sync", "dfs:/deep/site", "dfs:/copy"))
    ok(run("sync", "dfs:/copy", "back"))
    assert tree(tmp_path / "back") == before
    for pair in (("site", "dfs:/deep/site"), ("dfs:/deep/site", "dfs:/copy"), ("dfs:/copy", "back")):
        assert run("sync", "--delete", "--dry-run", *pair).out == "", "a second run does nothing"
        assert ok(run("diff", "--checksum", *pair)) == ""


@pytest.mark.parametrize(("a", "b"), [("site", "dfs:/b"), ("dfs:/a", "b"), ("dfs:/a", "dfs:/b")])
def test_b_becomes_equal_to_a(run: Run, dfs: HttpNameNode, site: Path, tmp_path: Path, a: str, b: str) -> None:
    ok(run("sync", "site", "dfs:/a"))
    ok(run("sync", a, b))
    (site / "plain").write_text("changed")
    (site / "a" / "*").unlink()
    (site / "a" / "b" / "*").unlink()
    (site / "link").unlink()
    (site / "link").symlink_to("elsewhere")
    (site / "new").mkdir()
    (site / "new" / "file").write_text("new")
    (site / "zero").chmod(0o644)
    (site / "broken").unlink()
    (site / "broken").write_text("a file now")
    for name in ODD:
        (site / "a" / "b" / name).unlink(missing_ok=True)
    (site / "a" / "b").rmdir()
    (site / "a" / "b").write_text("was a directory")
    ok(run("sync", "--delete", "site", "dfs:/a"))
    for arguments in (("--dry-run",), ()):
        result = run("sync", *arguments, a, b)
        assert (result.status, result.err.count("\n"), "a directory is in the way" in result.err) == (1, 1, True)
    assert run("diff", a, b).out == f"only in {b}: a/*\ndiffer: a/b\n"
    counted = run("sync", "--delete", "--json", a, b).json
    assert (counted["failed"], counted["deleted"]) == (0, 1 + 1 + len(ODD))
    ok(run("diff", "--checksum", a, b))
    if b != "b":
        ok(run("sync", "dfs:/b", "b"))
    assert tree(tmp_path / "b") == tree(site)


def test_what_is_excluded_is_neither_copied_nor_deleted(run: Run, dfs: HttpNameNode, site: Path) -> None:
    dfs.makedirs("/b/cache/x")
    dfs.write_text("/b/cache/x/kept.tmp", "kept")
    dfs.write_text("/b/cache/gone", "gone")
    dfs.write_text("/b/old.tmp", "kept")
    (site / "new.tmp").touch()
    ok(run("sync", "--delete", "--exclude", "*.tmp", "--exclude", "/a", "site", "dfs:/b"))
    assert dfs.read_text("/b/cache/x/kept.tmp") == dfs.read_text("/b/old.tmp") == "kept"
    assert not any(dfs.exists(path) for path in ("/b/cache/gone", "/b/new.tmp", "/b/a"))
    ok(run("sync", "--include", "plain", "site", "dfs:/c"))
    assert sorted(entry.name for entry in dfs.ls("/c")) == ["a", "plain"]
    assert [entry.name for entry in dfs.ls("/c/a/b")] == ["plain"]
    assert run("sync", "--dry-run", "--include", "plain", "site", "dfs:/c").out == ""
    dfs.chmod("/c/a", 0o700)
    assert run("sync", "--dry-run", "--include", "plain", "site", "dfs:/c").out == "", "a is only on the way"


def test_nothing_is_deleted_where_a_directory_could_not_be_read(
    run: Run, dfs: HttpNameNode, site: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ok(run("sync", "site", "dfs:/b"))
    (site / "plain").unlink()
    scandir = os.scandir

    def failing(path: str) -> object:
        if path.endswith("/a"):
            raise OSError(5, "Input/output error", path)
        return scandir(path)

    monkeypatch.setattr(os, "scandir", failing)
    result = run("sync", "--delete", "site", "dfs:/b")
    assert result.status == 1
    assert result.err.splitlines()[-1] == "dfs: nothing was deleted, because some files could not be read or copied"
    assert dfs.exists("/b/plain")
    assert dfs.exists("/b/a/b/plain")


@pytest.mark.parametrize(
    ("arguments", "status", "said"),
    [
        (("nix", "dfs:/a"), 1, "the source comes first"),
        (("nix", "dfs:/nix"), 1, "No such file"),
        (("dfs:/a", "dfs:/a/x"), 1, "one path is inside the other"),
        (("dfs:/a/x", "dfs:/"), 1, "one path is inside the other"),
        (("--delete", "dfs:/inner", "dfs:/a"), 1, "one path is inside the other"),
        (("dfs:/a", "dfs:/inner/new"), 1, "one path is inside the other"),
        (("dfs:/a", "dfs:/link"), 1, "both paths are the same"),
        (("a", "b"), 2, "cannot determine which path is in DFS"),
        (("--delete", "empty", "dfs:/a"), 1, "empty is empty"),
        (("--delete", "file", "dfs:/a"), 1, "one is a directory"),
        (("--delete", "empty", "dfs:/file"), 1, "one is a directory"),
    ],
)
def test_a_mistake_changes_nothing(
    run: Run, dfs: HttpNameNode, tmp_path: Path, arguments: tuple[str, ...], status: int, said: str
) -> None:
    (tmp_path / "empty").mkdir()
    (tmp_path / "file").touch()
    dfs.makedirs("/a/x")
    dfs.symlink("a", "/link")
    dfs.symlink("a/x", "/inner")
    dfs.write_text("/file", "")
    result = run("sync", *arguments)
    assert (result.status, result.err.count("\n"), said in result.err) == (status, 1, True)
    assert [str(entry) for entry in dfs.ls("/")] == ["a", "file", "inner", "link"]
    assert dfs.isdir("/a/x")


def test_diff_says_what_differs(run: Run, dfs: HttpNameNode, tmp_path: Path) -> None:
    (tmp_path / "a" / "only").mkdir(parents=True)
    for name, text in (("same", "x"), ("other", "y"), ("only/below", ""), ("longer", "zz")):
        (tmp_path / "a" / name).write_text(text)
    for name, text in (("same", "x"), ("other", "n"), ("there", ""), ("longer", "z")):
        dfs.makedirs("/b", exist_ok=True)
        dfs.write_text(f"/b/{name}", text)
    result = run("diff", "a", "dfs:/b")
    assert (result.status, result.err) == (1, "")
    assert result.out == "differ: longer\nonly in a: only\ndiffer: other\nonly in dfs:/b: there\n"
    assert run("diff", "--json", "a/other", "dfs:/b/other").json == [{"path": "", "difference": "content"}]
    assert run("diff", "a/same", "dfs:/b/same").status == 0
    assert run("diff", "a/same", "dfs:/b/none").status == 1
    os.utime(tmp_path / "a" / "other", (1, 1))
    dfs.utime("/b/other", (1, 1))
    assert run("diff", "a/other", "dfs:/b/other").out == "differ: a/other and dfs:/b/other\n"


def test_cp_and_mv_between_the_sides(run: Run, dfs: HttpNameNode, site: Path, tmp_path: Path) -> None:
    before = tree(site)
    ok(run("cp", "-r", "site", "dfs:/"))
    ok(run("cp", "-r", "dfs:/site", "back"))
    assert tree(tmp_path / "back") == before
    ok(run("cp", "site/plain", "dfs:/site/a"))
    assert dfs.read_bytes("/site/a/plain") == (site / "plain").read_bytes()
    assert run("cp", "dfs:/site/a/plain", "-").raw == (site / "plain").read_bytes()
    ok(run("mv", "back", "dfs:/moved"))
    assert not (tmp_path / "back").exists()
    ok(run("mv", "dfs:/moved", "again"))
    assert tree(tmp_path / "again") == before
    assert not dfs.exists("/moved")
    ok(run("mv", "dfs:/site/plai?", "again/new"))
    assert (tmp_path / "again" / "new").read_bytes() == (site / "plain").read_bytes()
    result = run("mv", "-n", "again/new", "dfs:/site/zero")
    assert (result.status, "File exists" in result.err, (tmp_path / "again" / "new").exists()) == (1, True, True)


def test_no_source_is_replaced_by_another_one(run: Run, dfs: HttpNameNode, tmp_path: Path) -> None:
    dfs.mkdir("/all")
    for name in "ab":
        dfs.tee(f"/{name}/x", name.encode(), parents=True)
        (tmp_path / name).mkdir()
        (tmp_path / name / "x").write_text(name)
    assert [run("mv", "/?/x", "/all").status, run("mv", "a/x", "b/x", "dfs:/all").status] == [1, 1]
    assert dfs.ls("/all") == []
    dfs.symlink("/a/x", "/all/x")
    assert run("cp", "-r", "/all/.", "/a").status == 1
    assert run("mv", "/all/x", "/a/x").status == 1
    assert dfs.read_text("/a/x") == "a"
    dfs.rm("/all/x")
    assert run("mv", "-n", "/a/x", "/b/x", "/all").status == 1
    assert [dfs.read_text(path) for path in ("/all/x", "/b/x")] == ["a", "b"]


@pytest.mark.parametrize(
    "command",
    [
        "sync --include *.txt local/top dfs:/top",
        "sync --include *.txt dfs:/source/top top",
        "sync --include *.txt dfs:/source/top dfs:/top",
        "put -r local/top /",
        "get -r /source/top .",
        "cp -r /source/top /",
        "cp -r local/top dfs:/",
        "cp -r dfs:/source/top .",
        "mv /source/top /",
        "mv local/top dfs:/",
        "mv dfs:/source/top .",
        "mv local/top/d/x.txt dfs:/top/link",
        "mv dfs:/source/top/d/x.txt top/link",
    ],
)
def test_nothing_is_written_through_a_link(run: Run, dfs: HttpNameNode, tmp_path: Path, command: str) -> None:
    for name, text in (("local/top/d/x.txt", "new"), ("outside/x.txt", "kept")):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
        dfs.tee(f"/{name}".replace("local", "source"), text.encode(), parents=True)
    (tmp_path / "top").mkdir()
    dfs.mkdir("/top")
    for name, target in (("top/d", "../outside"), ("top/link", "../outside/x.txt")):
        (tmp_path / name).symlink_to(target)
        dfs.symlink(target, f"/{name}")
    assert run(*command.split()).status == 1
    assert [(tmp_path / "outside/x.txt").read_text(), dfs.read_text("/outside/x.txt")] == ["kept", "kept"]


@pytest.mark.parametrize("target", ["/outside/x", "/outside/missing", "/outside"])
@pytest.mark.parametrize("options", ["-r", "-rf"])
def test_put_replaces_a_link_in_a_tree(run: Run, dfs: HttpNameNode, tmp_path: Path, options: str, target: str) -> None:
    (tmp_path / "top").mkdir()
    (tmp_path / "top/x").write_text("new")
    dfs.tee("/outside/x", b"kept", parents=True)
    dfs.mkdir("/top")
    dfs.symlink(target, "/top/x")
    assert run("put", options, "top", "/").status == 0
    assert [dfs.read_text("/top/x"), dfs.read_text("/outside/x"), len(dfs.ls("/outside"))] == ["new", "kept", 1]
    dfs.symlink("/outside/x", "/named")
    assert run("put", options, "top/x", "/named").status == 0
    assert dfs.read_text("/outside/x") == "new", "one that the user names is followed"


@pytest.mark.parametrize("target", ["../outside/x", "../outside/missing", "../outside"])
@pytest.mark.parametrize(
    ("command", "is_to_dfs"),
    [
        ("cp -r /source/top /", True),
        ("cp -r source/top dfs:/", True),
        ("sync source/top dfs:/top", True),
        ("sync dfs:/source/top dfs:/top", True),
        ("get -r /source/top .", False),
        ("cp -r dfs:/source/top .", False),
        ("sync dfs:/source/top top", False),
    ],
)
def test_a_file_takes_the_place_of_a_link_in_a_tree(
    run: Run, dfs: HttpNameNode, tmp_path: Path, command: str, is_to_dfs: bool, target: str
) -> None:
    for name, text in (("source/top/x", "new"), ("outside/x", "kept"), ("top/other", "")):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
        dfs.tee(f"/{name}", text.encode(), parents=True)
    (tmp_path / "top/x").symlink_to(target)
    dfs.symlink(target, "/top/x")
    assert run(*command.split()).status == 0
    assert (dfs.read_text("/top/x") if is_to_dfs else (tmp_path / "top/x").read_text()) == "new"
    assert [dfs.read_text("/outside/x"), len(dfs.ls("/outside"))] == ["kept", 1]
    assert [file.read_text() for file in (tmp_path / "outside").iterdir()] == ["kept"]


def test_cp_goes_on_beside_a_link_and_follows_one_that_is_named(run: Run, dfs: HttpNameNode) -> None:
    for path in ("/source/top/d/deep/x", "/source/top/e/x", "/real/e/other", "/outside/x"):
        dfs.tee(path, path.encode(), parents=True)
    dfs.symlink("/real", "/top")
    dfs.symlink("/outside", "/real/d")
    dfs.symlink("/outside/x", "/real/e/x")
    assert run("cp", "-r", "/source/top", "/").status == 1
    assert [dfs.read_text(path) for path in ("/real/e/x", "/outside/x")] == ["/source/top/e/x", "/outside/x"]
    assert len(dfs.ls("/outside")) == 1
    dfs.symlink("/outside/x", "/named")
    assert run("cp", "-r", "/source/top/e/x", "/named").status == 0
    assert dfs.read_text("/outside/x") == "/source/top/e/x"


@pytest.mark.parametrize("command", ["put -r {}/top {}/top /", "cp -r /{}/top /{}/top /", "get -r /{}/top /{}/top ."])
@pytest.mark.parametrize("order", ["ab", "ba"])
def test_nothing_is_written_through_a_link_that_another_source_brings(
    run: Run, dfs: HttpNameNode, tmp_path: Path, command: str, order: str
) -> None:
    for name, text in (("a/top/x", "new"), ("b/top/other", ""), ("outside/x", "kept")):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
        dfs.tee(f"/{name}", text.encode(), parents=True)
    (tmp_path / "b/top/x").symlink_to("../outside/x")
    dfs.symlink("../outside/x", "/b/top/x")
    assert run(*command.format(*order).split()).status == 0
    assert [(tmp_path / "outside/x").read_text(), dfs.read_text("/outside/x")] == ["kept", "kept"]


def test_put_keeps_a_directory_that_is_in_the_way_of_a_file_and_of_a_link(
    run: Run, dfs: HttpNameNode, tmp_path: Path
) -> None:
    for name in "ab":
        (tmp_path / name / "top").mkdir(parents=True)
    (tmp_path / "a/top/x").write_text("new")
    (tmp_path / "b/top/x").symlink_to("elsewhere")
    dfs.mkdir("/top")
    dfs.mkdir("/top/x")
    assert run("put", "-r", "a/top", "b/top", "/").status == 1
    assert dfs.stat("/top/x").is_dir


def test_sync_copies_what_a_link_at_the_top_leads_to(run: Run, dfs: HttpNameNode, tmp_path: Path) -> None:
    (tmp_path / "v2").write_text("second")
    (tmp_path / "latest").symlink_to("v2")
    dfs.write_text("/backup", "first")
    assert run("sync", "latest", "dfs:/backup").status == 0
    assert dfs.read_text("/backup") == "second"


def test_sync_leaves_other_names_of_a_file_their_content(run: Run, dfs: HttpNameNode, tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a/x").write_text("second")
    dfs.tee("/b/x", b"first", parents=True)
    dfs.ln("/b/x", "/snapshot")
    assert run("sync", "a", "dfs:/b").status == 0
    assert [dfs.read_text("/b/x"), dfs.read_text("/snapshot"), len(dfs.ls("/b"))] == ["second", "first", 1]


def test_what_could_not_be_compared_does_not_pass_for_equal_afterwards(
    run: Run, dfs: HttpNameNode, tmp_path: Path
) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a/x").write_text("999")
    dfs.tee("/b/x", b"100", parents=True)
    with patch.object(LocalSide, "digest", side_effect=PermissionError(13, "Permission denied", "a/x")):
        assert run("sync", "-c", "a", "dfs:/b").status == 1
    assert run("sync", "a", "dfs:/b").status == 0
    assert dfs.read_text("/b/x") == "999"


@pytest.mark.parametrize("to_remote", [True, False])
def test_a_source_that_changes_while_it_is_moved_stays(
    run: Run, dfs: HttpNameNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, to_remote: bool
) -> None:
    """Another program writes after the copy was made, and after it was compared."""
    (tmp_path / "local").mkdir()
    dfs.mkdir("/remote")
    for name in ("a", "b"):
        (tmp_path / "local" / name).write_text("first")
        dfs.write_text(f"/remote/{name}", "first")

    def disturbed(a: Side, b: Side, options: Options) -> Outcome:
        outcome = compare(a, b, options)
        (tmp_path / "local" / "a").write_text("second")
        dfs.write_text("/remote/a", "second")
        return outcome

    monkeypatch.setattr(moving, "compare", disturbed)
    pair = ("local", "dfs:/there") if to_remote else ("dfs:/remote", "there")
    result = run("mv", *pair)
    assert result.status == 1
    assert "changed meanwhile" in result.err
    if to_remote:
        assert (tmp_path / "local" / "a").read_text() == "second"
    else:
        assert dfs.read_text("/remote/a") == "second"


def test_an_interrupted_sync_is_taken_up(run: Run, dfs: HttpNameNode, cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "many").mkdir()
    for number in range(300):
        (tmp_path / "many" / str(number)).write_bytes(b"x" * 20_000)
    command = [sys.executable, str(ROOT / "dfs.py"), "sync", "--bwlimit", "2M", "many", "dfs:/many"]
    process = subprocess.Popen(command, env={**os.environ, "DFS_URL": cluster.url}, stderr=subprocess.PIPE)
    while not (dfs.isdir("/many") and dfs.ls("/many")):
        assert process.poll() is None
    process.kill()
    process.communicate()
    assert len(dfs.ls("/many")) < 300
    counted = run("sync", "--json", "many", "dfs:/many").json
    assert counted["skipped"] > 0
    assert counted["files"] + counted["skipped"] == 300
    assert ok(run("diff", "--checksum", "many", "dfs:/many")) == ""


def test_a_move_takes_extended_attributes_along(run: Run, dfs: HttpNameNode, tmp_path: Path) -> None:
    """What is left behind would be lost with the source."""
    (tmp_path / "d").mkdir()
    (tmp_path / "d" / "f").write_text("content")
    try:
        os.setxattr("d", "user.kept", b"value")
    except OSError:
        pytest.skip("this disk has no extended attributes")
    ok(run("mv", "d", "dfs:/d"))
    assert dfs.getxattr("/d", "user.kept") == b"value"
    dfs.setxattr("/d/f", "user.new", b"too")
    ok(run("mv", "dfs:/d", "."))
    assert (os.getxattr("d", "user.kept"), os.getxattr("d/f", "user.new")) == (b"value", b"too")


def change(random: Random, top: Path) -> None:
    """Something in a tree is made, replaced by something of another type, written to or removed."""
    folder = random.choice([top, *(path for path in top.rglob("*") if path.is_dir() and not path.is_symlink())])
    path = folder / random.choice(ODD)
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
    match random.randrange(4):
        case 0:
            path.mkdir(random.choice([0o700, 0o755]))
        case 1:
            path.symlink_to(random.choice(ODD))
        case 2:
            path.write_bytes(random.randbytes(random.randrange(3)))


@pytest.mark.parametrize("seed", range(2))
def test_whatever_changes_arrives(run: Run, tmp_path: Path, seed: int) -> None:
    random = Random(seed)
    first, last = tmp_path / "first", tmp_path / "last"
    first.mkdir()
    (first / "kept").touch()
    for _ in range(4):
        for _ in range(20):
            change(random, first)
        for a, b in (("first", "dfs:/1"), ("dfs:/1", "dfs:/2"), ("dfs:/2", "last")):
            ok(run("sync", "--delete", a, b))
        assert tree(last) == tree(first)
        for _ in range(5):
            change(random, last)
