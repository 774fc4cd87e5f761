"""The commands that people know from a shell, on a real cluster, with names as bad as they come."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from dfslib.cli.main import main
from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import ROOT, Cluster, wait_until
from tests.deadline import DEADLINE_S
from tests.unit.cli.command import Result, Run

ODD = ["a b", "new\nline", "\udcff\udcfe", "-rf", "'\"$x`", "*", "ü\u0301", "\\"]
DFS = [sys.executable, str(ROOT / "dfs.py")]


@pytest.fixture
def run(cluster: Cluster, capfdbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setenv("DFS_URL", cluster.url)

    def call(*arguments: str) -> Result:
        capfdbinary.readouterr()
        status = main(list(arguments))
        sys.stdout.flush()
        captured = capfdbinary.readouterr()
        return Result(status, captured.out, captured.err.decode())

    return call


@pytest.fixture
def dfs(cluster: Cluster) -> Iterator[HttpNameNode]:
    with HttpNameNode(cluster.url) as client:
        yield client


def test_find(run: Run, dfs: HttpNameNode) -> None:
    dfs.makedirs("/find/sub/empty")
    for name, size in (("a.txt", 0), ("B.TXT", 600), ("sub/c.log", 3_000_000), (".hidden", 1)):
        dfs.tee(f"/find/{name}", b"x" * size)
    dfs.symlink("sub", "/find/link")
    dfs.utime("/find/a.txt", (0, 0))

    def found(*words: str) -> list[str]:
        result = run("find", "/find", *words)
        assert (result.status, result.err) == (0, ""), result
        return [path.removeprefix("/find/") for path in result.out.splitlines()]

    everything = ["/find", ".hidden", "B.TXT", "a.txt", "link", "sub", "sub/c.log", "sub/empty"]
    assert found() == everything
    assert found("-name", "*.txt") == found("--name", "*.txt") == ["a.txt"]
    assert found("-iname", "*.txt") == ["B.TXT", "a.txt"]
    assert found("-path", "*/sub/*") == ["sub/c.log", "sub/empty"]
    assert found("-type", "d") == ["/find", "sub", "sub/empty"]
    assert found("-type", "l,f", "!", "-name", "*.*") == ["link"]
    assert found("-size", "+1M") == found("-size", "3M") == ["sub/c.log"]
    assert found("-size", "-1k", "-type", "f") == found("-empty", "-type", "f") == ["a.txt"]
    assert found("-empty") == ["a.txt", "sub/empty"]
    assert found("-mtime", "+100") == ["a.txt"]
    assert len(found("-mmin", "-60")) == 7
    assert found("-newer", "/find/a.txt", "-maxdepth", "1", "-type", "f") == [".hidden", "B.TXT"]
    assert found("-mindepth", "2") == ["sub/c.log", "sub/empty"]
    assert found("-name", "a*", "-o", "-name", "c*") == ["a.txt", "sub/c.log"]
    assert found("-name", "a*", "-print", "-o", "-name", "c*") == ["a.txt"]
    assert [file["size"] for file in run("find", "--json", "/find", "-name", "*.log").json] == [3_000_000]
    shown = run("find", "/find", "-type", "f", "-exec", "echo", "-n", "<{}>", ";").out
    assert shown == "</find/.hidden></find/B.TXT></find/a.txt></find/sub/c.log>"
    assert run("find", "/find/sub", "-exec", "echo", "{}", "+").out == "/find/sub /find/sub/c.log /find/sub/empty\n"
    assert found("-name", "a.txt", "-exec", "false", ";", "-print") == []
    assert run("find", "/find", "-exec", "false", "{}", "+").status == 1
    assert found("-mindepth", "1", "-delete") == []
    assert dfs.ls("/find") == []


def test_a_search_that_is_not_understood_removes_nothing(run: Run, dfs: HttpNameNode) -> None:
    dfs.makedirs("/kept")
    dfs.tee("/kept/a", b"")
    for words in (
        "-delete -name b", "( -name b ) -delete", "-name b -o", "-o -delete", "-not", "-size x -delete",
        "-type x -delete", "-nmae b -delete", "-exec", "-exec rm {}", "-exec rm {} + -nme x", "-mtime b -delete",
        "-name", "-maxdepth -1 -delete", "-delete -not -name a", "-delete -type f",
    ):  # fmt: skip
        result = run("find", "/kept", *words.split())
        assert (result.status, result.out, result.err.count("\n")) == (2, "", 1), (words, result)
    for words in ("-newer /none -delete", "-exec no-such-command {} ; -delete"):
        result = run("find", "/kept", *words.split())
        assert (result.status, result.out, result.err.count("\n")) == (1, "", 1), (words, result)
    assert [str(entry) for entry in dfs.ls("/kept")] == ["a"]


def test_names_as_bad_as_they_come(run: Run, dfs: HttpNameNode) -> None:
    dfs.makedirs("/odd")
    for name in ODD:
        dfs.tee(f"/odd/{name}", b"1\n2\n")
    expected = sorted((f"/odd/{name}" for name in ODD), key=os.fsencode)
    assert [
        os.fsdecode(path) for path in run("find", "/odd", "-type", "f", "-print0").raw.split(b"\0")[:-1]
    ] == expected
    for path in expected:
        assert run("head", "-n", "1", path).out == "1\n"
        assert run("tail", "-1", path).out == "2\n"
        assert run("chmod", "600", path).status == 0
        assert run("append", path, "--text", "3").status == 0
        assert dfs.stat(path).mode == 0o600
    show = 'for x; do printf "%s\\0" "$x"; done'
    shown = run("find", "/odd", "-type", "f", "-exec", "sh", "-c", show, "sh", "{}", "+")
    assert shown.raw == b"".join(os.fsencode(path) + b"\0" for path in expected)
    assert run("cat", "--", "-rf").status == 1
    assert run("find", "/odd", "-type", "f", "-delete").status == 0
    assert run("rmdir", "/odd").status == 0


def test_head_and_tail(run: Run, dfs: HttpNameNode, tmp_path: Path) -> None:
    """As those of the machine do it."""
    contents = {
        "empty": b"", "one": b"1", "lines": b"1\n2\n3\n", "open": b"1\n2\n3", "blank": b"\n\n\n",
        "long": b"".join(b"%d\n" % number for number in range(100_000)), "wide": b"x" * 700_000 + b"\ny\n",
    }  # fmt: skip
    dfs.makedirs("/parts")
    for name, content in contents.items():
        (tmp_path / name).write_bytes(content)
        dfs.tee(f"/parts/{name}", content)
        for words in (
            "head", "head -n 2", "head -n -1", "head -n 0", "head -c 3", "head -c -3", "head -c 1K", "head -n -70000",
            "tail", "tail -n 2", "tail -n +2", "tail -n 0", "tail -c 3", "tail -c +3", "tail -c 0", "tail -n 70000",
        ):  # fmt: skip
            expected = subprocess.run([*words.split(), str(tmp_path / name)], capture_output=True, check=True).stdout
            assert run(*words.split(), f"/parts/{name}").raw == expected, (words, name)
    assert run("head", "-1", "/parts/one", "/parts/lines").out == "==> /parts/one <==\n1\n==> /parts/lines <==\n1\n"
    assert run("head", "-c1", "dfs:/parts/[lo]*n*").out.count("==>") == 4
    result = run("tail", "/parts", "/parts/none", "/parts/one")
    assert (result.status, result.err.count("\n")) == (1, 2)


def test_a_file_is_followed(cluster: Cluster, dfs: HttpNameNode, tmp_path: Path) -> None:
    dfs.tee("/followed", b"old\nlast\n")
    output = tmp_path / "output"
    with output.open("wb") as file:
        command = [*DFS, "--url", cluster.url, "tail", "-n", "1", "-f", "/followed"]
        process = subprocess.Popen(command, stdout=file, stderr=subprocess.PIPE)
    try:

        def shows(text: bytes) -> None:
            wait_until(lambda: output.read_bytes() == text, f"{text!r}, rather than {output.read_bytes()!r}")

        shows(b"last\n")
        dfs.append("/followed", b"more\n")
        shows(b"last\nmore\n")
        dfs.tee("/followed", b"quite another content of the same file\n")
        shows(b"last\nmore\nquite another content of the same file\n")
        dfs.tee("/followed", b"shorter\n")
        shows(b"last\nmore\nquite another content of the same file\nshorter\n")
        dfs.rm("/followed")
        wait_until(lambda: b"was removed" in _lines_until(process, b"was removed"), "the file that has gone is noticed")
        dfs.tee("/followed", b"new\n")
        shows(b"last\nmore\nquite another content of the same file\nshorter\nnew\n")
    finally:
        process.terminate()
        assert process.wait(DEADLINE_S) == 143
        process.communicate()


def _lines_until(process: subprocess.Popen[bytes], word: bytes) -> bytes:
    assert process.stderr is not None
    for line in process.stderr:
        if word in line:
            return line
    return b""


def test_what_cannot_be_followed_is_not(run: Run, dfs: HttpNameNode) -> None:
    dfs.makedirs("/directory")
    assert run("tail", "-f", "/directory", "/none").status == 1


def test_following_ends_with_its_reader(cluster: Cluster, dfs: HttpNameNode) -> None:
    dfs.tee("/read", b"1\n2\n")
    line = f'"{DFS[0]}" "{DFS[1]}" --url {cluster.url} tail -f /read | head -n 1; echo ${{PIPESTATUS[0]}}'
    done = subprocess.run(["bash", "-c", line], capture_output=True, text=True, timeout=DEADLINE_S)
    assert (done.stdout, done.stderr) == ("1\n141\n", "")


def test_a_file_that_is_written_to_all_the_time_has_an_end(run: Run, cluster: Cluster, dfs: HttpNameNode) -> None:
    dfs.tee("/busy", b"0\n")
    stop = threading.Event()

    def write() -> None:
        with HttpNameNode(cluster.url) as client:
            number = 0
            while not stop.is_set():
                number += 1
                client.append("/busy", b"%d\n" % number)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for _ in range(10):
            result = run("tail", "-n", "+1", "/busy")
            assert (result.status, result.err) == (0, "")
            assert result.out.splitlines() == [str(number) for number in range(result.out.count("\n"))]
    finally:
        stop.set()
        writer.join()


def test_modes_and_owners(run: Run, dfs: HttpNameNode) -> None:
    dfs.makedirs("/rights/sub")
    dfs.tee("/rights/sub/f", b"", mode=0o666)
    dfs.symlink("/none", "/rights/broken")
    assert run("chmod", "-R", "go-w,a+X", "/rights").status == 0
    assert (dfs.stat("/rights/sub").mode, dfs.stat("/rights/sub/f").mode) == (0o755, 0o644)
    assert run("chmod", "-R", "-r", "/rights/sub").status == 0
    assert dfs.stat("/rights/sub/f").mode & 0o400 == 0
    assert run("chmod", "u=rwx", "/rights/sub/f", "/none").err == "dfs: /none: No such file or directory\n"
    assert run("chmod", "888", "/rights").status == run("chmod", "x", "/rights").status == 2
    assert run("chown", "-R", "1000:1001", "/rights").status == 0
    assert {(entry.info.uid, entry.info.gid) for entry in dfs.ls("/rights")} == {(1000, 1001)}
    assert run("chown", ":root", "/rights/sub/f").status == 0
    info = dfs.stat("/rights/sub/f")
    assert (info.uid, info.gid) == (1000, 0)
    assert run("chown", "root:", "/rights/sub/f").status == 0
    assert dfs.stat("/rights/sub/f").uid == 0
    for owner in ("", ":", "nobody-of-this-name", "1:2:3", "4294967295", "-5"):
        assert run("chown", owner, "/rights").status == 2, owner


def test_append(run: Run, dfs: HttpNameNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "one").write_bytes(b"1")
    assert run("append", "/log", "--text", "a").status == 0
    assert run("append", "/log", str(tmp_path / "one"), str(tmp_path / "one")).status == 0
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"piped")))
    assert run("append", "/log").status == 0
    assert dfs.cat("/log") == b"a11piped"
    assert run("append", "/log", "--text", "b", "-").status == 2
    missing = run("append", "/log", str(tmp_path / "none"))
    assert (missing.status, "none: No such file" in missing.err) == (1, True)
    assert dfs.cat("/log") == b"a11piped"


def test_attributes_copies_and_times(run: Run, dfs: HttpNameNode) -> None:
    dfs.makedirs("/a/b")
    dfs.tee("/a/b/f", b"x")
    assert run("xattr", "set", "/a/b/f", "author", "Ada \udcff").status == 0
    assert run("xattr", "get", "/a/b/f", "user.author").raw == b"Ada \xff"
    assert run("xattr", "list", "/a/b/f").out == "user.author\n"
    assert run("xattr", "list", "/a/b/f", "--json").json == {"user.author": "Ada \udcff"}
    assert run("xattr", "ls", "/a/b/f").out == "user.author\n"
    assert run("xattr", "rm", "/a/b/f", "author").status == 0
    assert run("xattr", "get", "/a/b/f", "author").err == "dfs: /a/b/f: No data available\n"
    assert run("xattr", "set", "/a/b/f", "author").status == run("xattr", "lst", "/a").status == 2
    assert run("setrep", "-R", "2", "/a").status == 0
    assert [dfs.stat(path).replication for path in ("/a", "/a/b", "/a/b/f")] == ["2"] * 3
    assert run("setrep", "default", "/a/b/f", "/a").status == 0
    assert [dfs.stat(path).replication for path in ("/a", "/a/b", "/a/b/f")] == ["default", "2", "default"]
    assert run("setrep", "0", "/a").status == run("setrep", "x", "/a").status == 2
    assert run("touch", "-d", "@12.5", "/a/b/f", "/a/new").status == 0
    assert dfs.stat("/a/b/f").mtime_ns == dfs.stat("/a/new").mtime_ns == 12_500_000_000
    assert run("touch", "-d", "2024-12-31T12:00+00:00", "/a/new").status == 0
    assert dfs.stat("/a/new").mtime == 1735646400
    assert run("touch", "-d", "yesterday", "/a/new").status == 2
    assert run("touch", "-c", "/a/none", "/a/new").status == 0
    assert (dfs.exists("/a/none"), dfs.stat("/a/new").mtime == 1735646400) == (False, False)
    assert run("rmdir", "/a").err == "dfs: /a: Directory not empty\n"
    assert run("rmdir", "/a/new").err == "dfs: /a/new: Not a directory\n"
    assert run("rm", "/a/new", "/a/b/f").status == 0
    assert run("rmdir", "-p", "/a/b").status == 0
    assert not dfs.exists("/a")
