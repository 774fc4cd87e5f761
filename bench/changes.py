"""`python -m bench.changes BEFORE AFTER`: small changes at a single namenode of two builds, with and without a datanode
that follows the log, beside four limits, all in short turns.

"Engine" and "dict" are those of bare_namenode.py, "bare" are two processes of bare_group.py. "The disk" is a commit of
LMDB for each round of the clients' mkdirs, and three plain files, one by one, for each PUT.
"""

from __future__ import annotations

import argparse
import itertools
import random
import statistics
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Final

from bench.bare_group import BareGroup
from bench.bare_namenode import BareNamenode, Store
from bench.builds import cluster_of
from bench.load import Address, request, run, timed
from bench.machine import lmdb_commits, write_files
from tests.cluster.real_cluster import ROOT

_REQUESTS: Final = 320
_TURNS: Final = 9
_SMALL_FILE: Final = bytes(4096)
_numbers: Final = itertools.count()

Way = Callable[[bytes | None, int], float]
"""Takes a file's bytes, None for a directory, and the number of clients; returns the seconds for _REQUESTS of them."""


def at_namenode(address: Address, body: bytes | None, clients: int) -> float:
    paths = [f"/fs/{next(_numbers)}" for _ in range(_REQUESTS)]
    messages = [request("PUT", path, body) if body else request("POST", f"{path}?op=mkdir", b"") for path in paths]
    return run(address, messages, clients)


def at_bare_group(group: BareGroup, body: bytes | None, clients: int) -> float:
    return run(group.address(), [request("PUT", "/", body) if body else group.put()] * _REQUESTS, clients)


def on_disk(folder: Path, body: bytes | None, clients: int) -> float:
    if body is None:
        return timed(lambda: lmdb_commits(folder / "lmdb", _REQUESTS // clients, clients))
    return sum(timed(partial(write_files, folder, ["x", "y", "z"], body, 1)) for _ in range(_REQUESTS))


def rates(ways: Sequence[Way], body: bytes | None, clients: int) -> list[float]:
    """The median of each way, in a second."""
    seconds: dict[Way, list[float]] = {way: [] for way in ways}
    for _ in range(_TURNS):
        for way in random.sample(ways, len(ways)):
            seconds[way].append(way(body, clients))
    return [_REQUESTS / statistics.median(found) for found in seconds.values()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", help="a commit")
    parser.add_argument("after", help="a commit")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=ROOT) as name, ExitStack() as stack:
        folder = Path(name)
        ways: list[Way] = []
        for commit, settings in ((args.before, {}), (args.after, {"DFS_LOG_COPIES": "0"}), (args.after, {})):
            cluster = cluster_of(commit, folder / str(len(ways)))
            cluster.namenode.env.update(settings)
            stack.callback(cluster.stop)
            cluster.start()
            ways.append(partial(at_namenode, Address.of(cluster.url)))
        for store in Store:
            ways.append(partial(at_namenode, stack.enter_context(closing(BareNamenode(store, folder))).address))
        ways += partial(at_bare_group, stack.enter_context(closing(BareGroup(folder, 2)))), partial(on_disk, folder)
        columns = ["before", "after, `DFS_LOG_COPIES=0`", "after", *Store, "bare", "the disk"]
        print(f"| in a second | clients | {' | '.join(columns)} |")
        print("|---" * (2 + len(columns)) + "|")
        for body, clients in itertools.product((None, _SMALL_FILE), (1, 16)):
            figures = " | ".join(f"{rate:,.0f}" for rate in rates(ways, body, clients))
            print(f"| {'PUT of 4 KiB' if body else 'mkdir'} | {clients} | {figures} |", flush=True)


if __name__ == "__main__":
    main()
