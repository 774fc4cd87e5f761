"""One pattern means the same everywhere, and a search that fails is no empty result."""

from __future__ import annotations

import pytest
from fsspec.implementations.local import LocalFileSystem

from dfslib.cli import find_tests
from dfslib.client.filesystem_spec import DfsFileSystem
from dfslib.client.path import DfsPath
from dfslib.client.trees.selection import Rule, Selection
from dfslib.client.walking import Found
from dfslib.errors import AccessDenied, NoToken
from dfslib.wire.messages import encode_error
from dfslib.wire.routes import HEADER_ERROR
from tests.unit.client.fake_server import Reply

NAMES = ["*", "[a]", "]", "^", "a", "ab", "b", "c"]


@pytest.fixture
def fs(cluster):
    host, port = cluster.namenode.url.removeprefix("http://").rstrip("/").split(":")
    system = DfsFileSystem(host, int(port), skip_instance_cache=True)
    yield system
    system._dfs.close()


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("a*", ["a", "ab"]),
        ("??", ["ab"]),
        ("[a-b]", ["a", "b"]),
        ("[!a-b]", ["*", "]", "^", "c"]),
        ("[]a]", ["]", "a"]),
        ("[c-a]", []),
        ("[[]*", ["[a]"]),
        ("[", []),
    ],
)
def test_a_pattern_means_the_same_everywhere(dfs, fs, cluster, pattern, found):
    for name in NAMES:
        cluster.put(f"/{name}", b"")
    selection = Selection([Rule(pattern, True)])
    assert dfs.glob(pattern) == found
    assert [path.name for path in DfsPath(dfs).glob(pattern)] == found
    assert [path[1:] for path in fs.glob(pattern)] == found
    assert [name for name in NAMES if find_tests.name(pattern)(Found(name, None))] == found
    assert [name for name in NAMES if selection.takes(name, is_directory=False)] == found


@pytest.mark.parametrize(
    ("pattern", "in_commands", "in_python"),
    [("[^a-b]", ["*", "]", "^", "c"], ["^", "a", "b"]), ("\\*", ["*"], ["\\*"]), ("\\[*]", ["[a]"], ["\\*"])],
)
def test_commands_escape_as_the_shell_does_and_python_as_its_glob(dfs, fs, cluster, pattern, in_commands, in_python):
    names = [*NAMES, "\\*"]
    for name in names:
        cluster.put(f"/{name}", b"")
    selection = Selection([Rule(pattern, True)])
    assert [name for name in names if find_tests.name(pattern)(Found(name, None))] == in_commands
    assert [name for name in names if selection.takes(name, is_directory=False)] == in_commands
    assert dfs.glob(pattern) == in_python
    assert [path.name for path in DfsPath(dfs).glob(pattern)] == in_python
    assert [path[1:] for path in fs.glob(pattern)] == in_python


def refusal(error):
    return Reply(error.http_status, encode_error(error), {HEADER_ERROR: error.code, "Content-Type": "application/json"})


SEARCHES = {
    "glob": lambda dfs, _: dfs.glob("/*"),
    "recursive glob": lambda dfs, _: dfs.glob("/**/x", recursive=True),
    "walk": lambda dfs, _: list(dfs.walk("/")),
    "DfsPath.rglob": lambda dfs, _: list(DfsPath(dfs).rglob("*")),
    "DfsPath.walk": lambda dfs, _: list(DfsPath(dfs).walk()),
    "fsspec glob": lambda _, fs: fs.glob("/*"),
    "fsspec find": lambda _, fs: fs.find("/"),
}


@pytest.mark.parametrize("error", [NoToken(), AccessDenied()], ids=repr)
@pytest.mark.parametrize("search", SEARCHES)
def test_a_refused_listing_raises(dfs, fs, cluster, search, error):
    cluster.faults["namenode", "GET"] = [refusal(error)]
    with pytest.raises(PermissionError):
        SEARCHES[search](dfs, fs)


def test_a_handler_can_skip_a_directory_but_not_a_refused_token(dfs, fs, cluster):
    cluster.mkdir("/closed")
    cluster.mkdir("/open")
    cluster.put("/open/file", b"")
    errors = []
    cluster.faults["namenode", "GET"] = [lambda reply: reply, refusal(AccessDenied())]
    assert dfs.glob("/*/*", onerror=errors.append) == ["/open/file"]
    assert [error.filename for error in errors] == ["/closed/"]
    for search in (lambda: list(dfs.walk("/", onerror=errors.append)), lambda: fs.find("/", on_error="omit")):
        cluster.faults["namenode", "GET"] = [refusal(NoToken())]
        with pytest.raises(PermissionError):
            search()


@pytest.mark.parametrize(
    ("pattern", "depth"), [("**", 1), ("**", 2), ("**/x", 1), ("**/x", 2), ("*/**/x", 2), ("*/", None)]
)
def test_fsspec_limits_the_depth_as_on_a_local_disk(fs, dfs, tmp_path, pattern, depth):
    (tmp_path / "a/b/c").mkdir(parents=True)
    for directory in ("", "a", "a/b", "a/b/c"):
        (tmp_path / directory / "x").touch()
    dfs.put(tmp_path, "/top")
    expected = LocalFileSystem().glob(f"{tmp_path}/{pattern}", depth)
    assert fs.glob(f"/top/{pattern}", depth) == [path.replace(str(tmp_path), "/top") for path in expected]
