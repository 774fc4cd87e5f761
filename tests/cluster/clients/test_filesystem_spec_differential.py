"""The same seeded random calls on fsspec's local file system and on `dfs://` give the same results and trees."""

from __future__ import annotations

import posixpath
import random

import pytest
from fsspec.implementations.local import LocalFileSystem

from dfslib.client.filesystem_spec import DfsFileSystem

NAMES = ["a", "b", "s1", "s[1]", "caf\u00e9 #%20"]


def write(fs, path, mode, data, compression):
    with fs.open(path, mode, compression=compression) as file:
        return file.write(data if "b" in mode else data.decode())


def read(fs, path, offset, count):
    with fs.open(path) as file:
        return file.seek(offset), file.read(count), file.readline(), file.tell(), file.readlines(), file.size


def patch(fs, path, offset, data):
    with fs.open(path, "r+b") as file:
        file.seek(offset)
        return file.write(data)


def described(info):
    return info["name"], info["type"], info["size"] if info["type"] == "file" else None


def random_call(rng, local, local_root):
    """Return a description and a function of (file system, root). Intended differences are never generated."""
    existing = [path[len(local_root) :] for path in local.find(local_root, withdirs=True)[1:]]

    def some_path():
        if existing and rng.random() < 0.6:
            return rng.choice(existing)
        return "/" + "/".join(rng.choices(NAMES, k=rng.randint(1, 3)))

    p, q = some_path(), some_path()
    data = bytes(rng.choices(b"ab\n", k=rng.randint(0, 600)))
    start, count = rng.randint(0, 300), rng.randint(0, 300)
    mode, depth = rng.choice(["wb", "ab", "xb", "w", "a"]), rng.choice([None, 1, 2])
    compression, pattern, flag = rng.choice([None, "bz2"]), rng.choice(["*", "*/*", "**", "**/s?"]), rng.random() < 0.5
    calls = {
        "pipe": lambda fs, root: fs.pipe_file(root + p, data),
        "write": lambda fs, root: write(fs, root + p, mode, data, compression),
        "patch": lambda fs, root: patch(fs, root + p, start, data),
        "read": lambda fs, root: read(fs, root + p, start, count),
        "cat_file": lambda fs, root: fs.cat_file(root + p, -start if flag else start, None if flag else start + count),
        "makedirs": lambda fs, root: fs.makedirs(root + p, exist_ok=flag),
        "rmdir": lambda fs, root: fs.rmdir(root + p),
        "rm": lambda fs, root: fs.rm(root + p, recursive=flag),
        "tests": lambda fs, root: (fs.exists(root + p), fs.isdir(root + p), fs.isfile(root + p)),
        "info": lambda fs, root: described(fs.info(root + p)),
        "ls": lambda fs, root: sorted(map(described, fs.ls(root + p, detail=True))),
        "find": lambda fs, root: fs.find(root + p, maxdepth=depth, withdirs=flag),
        "walk": lambda fs, root: sorted((a, sorted(b), sorted(c)) for a, b, c in fs.walk(root + p, depth, flag)),
        "glob": lambda fs, root: fs.glob(f"{root}/{pattern}"),
        "du": lambda fs, root: fs.du(root + p),
    }
    if not local.isdir(local_root + p):  # the local one updates a directory's time before it fails
        calls["touch"] = lambda fs, root: fs.touch(root + p, truncate=flag)
    # The local one refuses to replace a file inside a target directory, and leaves directories behind if it fails.
    taken = local.exists(f"{local_root}{q}/{posixpath.basename(p)}")
    if p in existing and not taken and not f"{q}/".startswith(f"{p}/"):
        calls["mv"] = lambda fs, root: fs.mv(root + p, root + q, recursive=True)
        if "[" not in p:  # the local one takes it for a pattern
            calls["copy"] = lambda fs, root: fs.copy(root + p, root + q, recursive=flag)
    name = rng.choice([*calls, "pipe", "write"])
    return (name, p, q, mode, flag), calls[name]


def outcome(call, fs, root):
    try:
        result = repr(call(fs, root))
    except (OSError, ValueError):
        result = "failed"
    tree = {path: fs.isdir(path) or fs.cat_file(path) for path in fs.find(root, withdirs=True)}
    return result, tree


@pytest.mark.parametrize("seed", range(6))
def test_random_calls_agree(cluster, tmp_path, seed):
    rng, root = random.Random(seed), str(tmp_path)
    local, remote = LocalFileSystem(auto_mkdir=True), DfsFileSystem("127.0.0.1", cluster.namenode.port)
    remote.makedirs(root)
    for step in range(80):
        description, call = random_call(rng, local, root)
        assert outcome(call, remote, root) == outcome(call, local, root), (step, description)
