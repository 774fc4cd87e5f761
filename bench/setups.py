"""Compare a mount of an empty cluster on one namenode with mounts of other clusters, by the tests of fsbench.py.

    raft    a Raft group of three namenodes
    delay   every round trip between two processes takes longer, and the mount has no local datanode
    large   the tree has many files already

Each cluster has three datanodes. Needs root.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import requests

from bench import fsbench, scale, slow_link
from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import AT_ONCE, ROOT, Cluster, wait_until
from tests.mount.real_mount import Mount

_SETUPS = ("raft", "delay", "large")


def start(setup: str, folder: Path, thousands: int, stack: ExitStack) -> Path:
    """Start a cluster in a new directory, and return its mount point."""
    folder.mkdir()
    settings = AT_ONCE if setup == "large" else {}  # the seed must be on the datanodes before it is copied
    cluster = Group(folder, datanodes=3) if setup == "raft" else Cluster(folder, 3, **settings)
    url = cluster.url
    if setup == "delay":
        assert isinstance(cluster, Cluster)
        url = slow_link.delay_cluster(cluster)
    stack.callback(cluster.stop)
    cluster.start()
    if setup == "large":
        assert isinstance(cluster, Cluster)
        fill(cluster, thousands * scale.IN_DIRECTORY)
    mount = Mount(url, folder / "mount")
    if setup == "delay":
        mount.sockets = "off"
    stack.callback(mount.clean_up)
    mount.start()
    return mount.path


def fill(cluster: Cluster, files: int) -> None:
    """Add files, and wait until the checkpoint that this causes is over."""
    requests.put(f"{cluster.url}fs/seed", scale.CONTENT, timeout=60).raise_for_status()
    cluster.namenode.stop()
    for name in (*AT_ONCE, "DFS_NEW_CLUSTER"):
        del cluster.namenode.env[name]
    scale.fill(Path(cluster.namenode.env["DFS_DB_PATH"]), files)
    scale.seconds_to_serve(cluster, scale.path_of(files - 1))
    cluster.wait_alive()
    wait_until(lambda: scale.is_followed(cluster), "a datanode follows the log", 3600, pause_s=1.0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--setups", nargs="+", choices=_SETUPS, default=_SETUPS, help="default: all")
    parser.add_argument("--delay-ms", type=float, default=1.0, help="for `delay` (default: 1)")
    parser.add_argument("--thousands", type=int, default=1000, help="thousands of files in `large` (default: 1000)")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    fsbench.add_options(parser)
    args = parser.parse_args()
    if "delay" in args.setups and not args.in_namespace:
        again = [sys.executable, "-m", "bench.setups", "--in-namespace", *sys.argv[1:]]
        sys.exit(subprocess.call(slow_link.command(args.delay_ms, again)))
    with tempfile.TemporaryDirectory(prefix="bench-", dir=ROOT) as name, ExitStack() as stack:
        mounts = {one: start(one, Path(name, one), args.thousands, stack) for one in ("plain", *args.setups)}
        sys.exit(not fsbench.compare(mounts, args))


if __name__ == "__main__":
    main()
