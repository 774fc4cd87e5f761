"""Measure snapshots of a small and a large tree: create, diff, back up, restore and delete, with their stalls."""

from __future__ import annotations

import argparse
import itertools
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final

import requests

from bench.load import timed
from bench.scale import CONTENT, IN_DIRECTORY, fill, path_of, running_cluster, seconds_to_serve
from tests.cluster.harness.real_cluster import AT_ONCE, ROOT, Cluster, wait_until

_CHANGES: Final = 100
_REPEATS: Final = 21
_TIMEOUT_S: Final = 3600.0


class Bench:
    def __init__(self, cluster: Cluster, files: int) -> None:
        self._cluster = cluster
        self._files = files
        self._http = requests.Session()
        self._numbers = itertools.count()

    def _send(self, method: str, path: str, data: bytes = b"") -> Any:
        answer = self._http.request(method, self._cluster.url + path.lstrip("/"), data=data, timeout=_TIMEOUT_S)
        answer.raise_for_status()
        return answer.json() if answer.content else None

    def back_up(self) -> float:
        """Copy the tree to a local disk, or update that copy, and return the seconds that the command took."""
        command = [
            sys.executable,
            ROOT / "dfs.py",
            "sync",
            "-a",
            "--snapshot",
            "--delete",
            "dfs:/",
            self._cluster.folder / "backup",
        ]
        environment = os.environ | {"DFS_URL": self._cluster.url}
        return timed(partial(subprocess.run, command, env=environment, check=True, stdout=subprocess.DEVNULL))

    def run(self) -> None:
        took_s = [timed(partial(self._send, "POST", f"snapshots/?name=s{number}")) for number in range(_REPEATS)]
        print(f"create: median {statistics.median(took_s) * 1e3:.1f} ms, at most {max(took_s) * 1e3:.1f} ms")
        for number in range(0, self._files, self._files // _CHANGES):
            self._send("PUT", path_of(number), b"changed")
        self._send("POST", "snapshots/?name=changed")
        self._time(f"diff after {_CHANGES} changes", "history/?op=diff&from=s0&to=changed")
        print(f"backup after {_CHANGES} changes: {self.back_up():.2f} s")
        self._time("versions of a file", path_of(0).replace("/fs/", "history/"))
        directories = [f"d{number:06}" for number in range(min(20, self._files // IN_DIRECTORY))]
        count = len(directories) * IN_DIRECTORY
        print("idle:", self._stalls(lambda: time.sleep(3)))
        print(f"restore {count:,} files:", self._stalls(lambda: [self._restore(one) for one in directories]))
        print(f"delete {count:,} files:", self._stalls(lambda: self._delete(directories)))
        self._time("list deleted entries", "history/?op=deleted")
        print("delete a snapshot that frees nothing:", self._stalls(lambda: self._remove(["s5"])))
        names = [one["name"] for one in self._send("GET", "snapshots/")["snapshots"]]
        print(f"delete the snapshots that hold {count:,} files:", self._stalls(lambda: self._remove(names)))

    def _time(self, what: str, path: str) -> None:
        print(f"{what}: {timed(partial(self._send, 'GET', path)):.3f} s")

    def _restore(self, directory: str) -> None:
        request = f"history/{directory}?op=restore&snapshot=s0&to=/restored/{directory}"
        after = self._send("POST", request)["after"]
        while after:
            after = self._send("POST", f"{request}&after={after}")["after"]

    def _delete(self, directories: list[str]) -> None:
        left = self._send("GET", "cluster/df")["files"] - len(directories) * IN_DIRECTORY
        for directory in directories:
            self._send("DELETE", f"fs/{directory}?recursive=true")
        wait_until(lambda: self._send("GET", "cluster/df")["files"] <= left, "the files are freed", _TIMEOUT_S)

    def _remove(self, names: list[str]) -> None:
        for name in names:
            self._send("DELETE", f"snapshots/?name={name}")
        wait_until(
            lambda: not self._cluster.namenode.metric("dfs_snapshots_freeing"),
            "they are freed",
            _TIMEOUT_S,
            pause_s=0.5,
        )

    def _stalls(self, work: Callable[[], object]) -> str:
        """Run `work` while another client creates directories, and describe how long both took."""
        waits_s: list[float] = []
        with ThreadPoolExecutor(1) as pool, requests.Session() as http:
            running = pool.submit(timed, work)
            while not running.done() or len(waits_s) < 2:
                url = f"{self._cluster.url}fs/probe-{next(self._numbers)}?op=mkdir"
                waits_s.append(timed(partial(http.post, url, timeout=_TIMEOUT_S)))
                time.sleep(0.005)
        shares = statistics.quantiles(waits_s, n=100, method="inclusive")
        return (
            f"{running.result():.2f} s; a concurrent mkdir takes {shares[49] * 1e3:.1f} ms, "
            f"p99 {shares[98] * 1e3:.1f} ms, at most {max(waits_s) * 1e3:.1f} ms"
        )


def measure(cluster: Cluster, files: int) -> None:
    requests.put(f"{cluster.url}fs/seed", CONTENT, timeout=60).raise_for_status()
    cluster.namenode.stop()
    for name in (*AT_ONCE, "DFS_NEW_CLUSTER"):
        del cluster.namenode.env[name]
    checkpoints = partial((cluster.folder / "data1" / "metadata").glob, "checkpoint-*[0-9]")
    before = set(checkpoints())
    fill(Path(cluster.namenode.env["DFS_DB_PATH"]), files)
    seconds_to_serve(cluster, path_of(files - 1))
    wait_until(lambda: set(checkpoints()) - before, "a datanode has a checkpoint", _TIMEOUT_S, pause_s=1.0)
    print(f"{files:,} files")
    bench = Bench(cluster, files)
    print(f"first backup: {bench.back_up():.1f} s")
    bench.run()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--thousands", type=int, nargs="+", default=[1, 1000], help="thousands of files in each tree")
    for thousands in parser.parse_args().thousands:
        with running_cluster(DFS_AUTO_SNAPSHOTS="false") as cluster:
            measure(cluster, thousands * IN_DIRECTORY)


if __name__ == "__main__":
    main()
