"""`DfsPath` and files opened with `+`: the same program on a cluster and on a local directory."""

from __future__ import annotations

import errno
import io
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from dfslib.client.path import DfsPath
from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster

Program = Callable[[Any], object]
"""Is given an empty directory, and gives back what it has seen, without the directory's own path."""


def names(top: Any) -> object:
    (top / "a.tar.gz").write_bytes(b"x")
    (top / "sub" / "deep").mkdir(parents=True)
    (top / "sub" / "deep").mkdir(parents=True, exist_ok=True)
    (top / "sub" / ".hidden").touch()
    (top / "sub" / "b[1].txt").write_text("grüße\n")
    (top / "link").symlink_to("sub")
    path = top / "a.tar.gz"
    below = sorted(str(found.relative_to(top)) for found in top.rglob("*.txt"))
    return (
        [path.name, path.stem, path.suffix, path.suffixes, path.parent == top, path.with_suffix(".xz").name],
        sorted(entry.name for entry in top.iterdir()),
        below,
        sorted(str(found.relative_to(top)) for found in top.glob("s*/*")),
        (top / "sub" / "b[1].txt").read_text(encoding="utf-8"),
        [(top / name).is_dir() for name in ("sub", "link", "a.tar.gz", "none", "a.tar.gz/x")],
        [(top / name).is_file() for name in ("sub", "link", "a.tar.gz", "none", "a.tar.gz/x")],
        [(top / name).is_symlink() for name in ("sub", "link", "none")],
        str((top / "link").readlink()),
        (top / "link").samefile(top / "sub"),
        [str((top / name).resolve().relative_to(top)) for name in ("link/deep/..", "link/none", "a.tar.gz/x", ".")],
        path.stat().st_size,
        hash(top / "sub") == hash(top.joinpath("sub")),
        top < top / "sub",
        [path.is_absolute(), path.absolute() == path, path.as_posix() == str(path), path.anchor],
    )


def changes(top: Any) -> object:
    first = top / "first"
    first.write_text("one\r\ntwo\n")
    second = first.rename(top / "second")
    (top / "third").hardlink_to(second)
    second.chmod(0o600)
    seen = [second.read_text(), second.stat().st_mode & 0o777, second.stat().st_nlink, first.exists()]
    (top / "third").unlink()
    (top / "third").unlink(missing_ok=True)
    (top / "empty").mkdir()
    (top / "empty").rmdir()
    return seen, sorted(entry.name for entry in top.iterdir())


def refusals(top: Any) -> object:
    (top / "file").write_bytes(b"")
    (top / "directory" / "below").mkdir(parents=True)
    attempts: list[Callable[[], object]] = [
        lambda: (top / "none").read_text(),
        lambda: (top / "none").unlink(),
        lambda: (top / "directory").mkdir(),
        lambda: (top / "directory").rmdir(),
        lambda: (top / "file").mkdir(exist_ok=True),
        lambda: (top / "file").mkdir(parents=True, exist_ok=True),
        lambda: (top / "file").touch(exist_ok=False),
        lambda: (top / "directory").read_bytes(),
        lambda: list((top / "file").iterdir()),
        lambda: (top / "file" / "x").write_text("x"),
        lambda: (top / "none").open("r+"),
        lambda: (top / "none").resolve(strict=True),
        lambda: list(top.glob("/x")),
    ]
    return [type(_error_of(attempt)).__name__ for attempt in attempts]


def updates(top: Any) -> object:
    seen: list[object] = []
    path = top / "file"
    with path.open("w+b") as file:
        file.write(b"0123456789")
        file.seek(3)
        seen += [file.read(2), file.tell()]
    with path.open("r+b") as file:
        seen.append(file.read(4))
        file.write(b"xx")
        file.seek(-1, os.SEEK_END)
        file.write(b"end")
        file.truncate(11)
    seen.append(path.read_bytes())
    with path.open("a+b") as file:
        file.seek(0)
        seen.append(file.read(3))
        file.write(b"!")
    seen.append(path.read_bytes())
    with (top / "new").open("a+"):
        pass
    with (top / "text").open("x+", encoding="utf-8", newline="\n") as file:
        file.write("eins\nzwei\n")
        file.seek(0)
        seen += list(file)
    with path.open("r+b"):
        pass
    return seen, (top / "new").read_bytes(), (top / "text").read_bytes()


@pytest.mark.parametrize("program", [names, changes, refusals, updates])
def test_a_program_does_the_same_as_on_a_local_directory(program: Program, cluster: Cluster, tmp_path: Path) -> None:
    with HttpNameNode(cluster.url) as client:
        top = DfsPath(client, "as-in-pathlib", program.__name__)
        top.mkdir(parents=True)
        assert program(top) == program(tmp_path)


def test_a_link_to_itself_leads_nowhere(cluster: Cluster) -> None:
    with HttpNameNode(cluster.url) as client:
        loop = DfsPath(client, "/loop")
        loop.symlink_to("loop")
        with pytest.raises(OSError, match="levels of symbolic links"):
            loop.resolve()


def test_an_update_never_undoes_another_one(cluster: Cluster) -> None:
    with HttpNameNode(cluster.url) as dfs:
        dfs.write_text("/updated", "one")
        file = dfs.open("/updated", "r+")
        file.write("my")
        dfs.write_text("/updated", "two")
        with pytest.raises(OSError) as caught:
            file.close()
        assert caught.value.errno == errno.ESTALE
        assert dfs.read_text("/updated") == "two"


def test_what_os_has(cluster: Cluster) -> None:
    with HttpNameNode(cluster.url) as dfs:
        dfs.makedirs("/as-os/has/it")
        with pytest.raises(FileExistsError):
            dfs.makedirs("/as-os/has/it")
        dfs.makedirs("/as-os/has/it", exist_ok=True)
        dfs.write_bytes("/as-os/file", b"0123456789")
        assert dfs.isdir("/as-os") and not dfs.isfile("/as-os") and dfs.isfile("/as-os/file")
        assert not dfs.isdir("/as-os/none") and not dfs.isfile("/as-os/file/none")
        with dfs.scandir("/as-os") as entries:
            assert next(entries).name == "file"
        assert list(entries) == []
        for start, end in ((0, None), (2, 5), (-3, None), (2, -2), (-3, -1), (5, 2), (20, 30), (0, 0)):
            assert dfs.cat("/as-os/file", start=start, end=end) == b"0123456789"[start:end]
            into = io.BytesIO()
            assert dfs.cat("/as-os/file", into, start=start, end=end) == len(into.getvalue())
        assert dfs.checksum("/as-os/file", "md5") == "781e5e245d69b566979b86e28d23f2c7"
        with pytest.raises(IsADirectoryError):
            dfs.unlink("/as-os/has")
        with pytest.raises(TypeError):
            dfs.put(DfsPath(dfs, "/as-os/file"), "/elsewhere")


def _error_of(attempt: Callable[[], object]) -> BaseException | None:
    try:
        attempt()
    except (OSError, ValueError, NotImplementedError) as error:
        return error
    return None
