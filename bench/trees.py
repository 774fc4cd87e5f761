"""`python -m bench.trees`: `put -r`, `cp -r` and an unchanged `sync` of many files of 4 KiB, on three datanodes.

For each it prints the rate, the CPU time of the client and of the servers, and the peak memory of the client and of the
namenode (without its mapped store). `--checkout` measures another checkout with a .venv, such as an older release.
`--s3` also measures `rclone copy` to a bucket.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from bench.load import cpu_s
from tests.cluster.harness.real_cluster import ROOT, free_ports

_IN_DIRECTORY: Final = 100
_DATANODES: Final = 3
_START_S: Final = 120


def make_tree(top: Path, files: int) -> None:
    for number in range(files):
        folder = top / f"{number // _IN_DIRECTORY**2:03}" / f"{number // _IN_DIRECTORY:05}"
        if not number % _IN_DIRECTORY:
            folder.mkdir(parents=True)
        (folder / f"file-{number:07}").write_bytes(os.urandom(4096))


def measure(name: str, command: Sequence[str], files: int, servers: Sequence[int], env: Mapping[str, str]) -> None:
    """Run a command and print its rate and cost. `servers` are process ids, the namenode's first."""
    began_s, before_s, namenode_kib = time.perf_counter(), cpu_s(*servers), 0
    pid = os.posix_spawnp(command[0], command, {**os.environ, **env})
    while not (ended := os.wait4(pid, os.WNOHANG))[0]:
        for line in Path(f"/proc/{servers[0]}/status").read_text().splitlines() if servers else ():
            if line.startswith("RssAnon"):
                namenode_kib = max(namenode_kib, int(line.split()[1]))
        time.sleep(0.02)
    took_s, (_, status, usage) = time.perf_counter() - began_s, ended
    if status:
        sys.exit(f"{name} failed")
    line = f"{name:12} {files / took_s:8,.0f} files/s"
    line += f"; client {usage.ru_utime + usage.ru_stime:6.2f} s CPU, {usage.ru_maxrss >> 10} MiB"
    if servers:
        line += f"; servers {cpu_s(*servers) - before_s:6.2f} s CPU, namenode {namenode_kib >> 10} MiB"
    print(line, flush=True)


def measure_dfs(checkout: Path, folder: Path, files: int) -> None:
    python, ports = str(checkout / ".venv/bin/python"), free_ports(1 + _DATANODES)
    url = f"http://127.0.0.1:{ports[0]}/"
    roles = [{"DFS_NODE_CLASS": "name_node.NameNode", "DFS_DB_PATH": str(folder / "metadata")}]
    roles += [
        {"DFS_NODE_CLASS": "data_node.DataNode", "DFS_FS_ROOT": str(folder / f"data{port}"), "DFS_NAMENODE_URL": url}
        for port in ports[1:]
    ]
    common = {**os.environ, "DFS_HOST": "127.0.0.1", "DFS_LOG_LEVEL": "ERROR"}
    servers = [
        subprocess.Popen([python, "server.py"], cwd=checkout, env={**common, **role, "DFS_PORT": str(port)})
        for role, port in zip(roles, ports, strict=True)
    ]
    dfs = [python, str(checkout / "dfs.py"), "--url", url]
    try:
        until_s = time.monotonic() + _START_S
        while (
            subprocess.run([*dfs, "status", "--json"], capture_output=True, check=False).stdout.count(b'"alive"')
            < _DATANODES
        ):
            if time.monotonic() > until_s:
                sys.exit("the cluster did not start")
        tree, pids = str(folder / "tree"), [server.pid for server in servers]
        measure("put -r", [*dfs, "-q", "put", "-r", tree, "/tree"], files, pids, {})
        measure("cp -r", [*dfs, "-q", "cp", "-r", "/tree", "/copy"], files, pids, {})
        measure("sync again", [*dfs, "-q", "sync", tree, "dfs:/tree"], files, pids, {})
    finally:
        for server in servers:
            server.terminate()
        for server in servers:
            server.wait()


def measure_rclone(url: str, folder: Path, files: int) -> None:
    parts = urlsplit(url)
    env = {
        "AWS_CA_BUNDLE": "",  # rclone 1.60 does not start if it is set
        "RCLONE_CONFIG": os.devnull,
        "RCLONE_S3_PROVIDER": "Minio",
        "RCLONE_S3_ENDPOINT": f"{parts.scheme}://{parts.hostname}:{parts.port}",
        "RCLONE_S3_ACCESS_KEY_ID": parts.username or "",
        "RCLONE_S3_SECRET_ACCESS_KEY": parts.password or "",
    }
    command = ["rclone", "copy", str(folder / "tree"), f":s3:{parts.path.strip('/')}/{folder.name}"]
    measure("rclone copy", command, files, [], env)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=30_000, help="default: 30000")
    parser.add_argument("--checkout", type=Path, default=ROOT, help="default: this one")
    parser.add_argument("--s3", metavar="URL", help="http://KEY:SECRET@HOST:PORT/BUCKET")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=ROOT) as name:
        make_tree(Path(name) / "tree", args.files)
        os.sync()
        measure_dfs(args.checkout.resolve(), Path(name), args.files)
        if args.s3:
            measure_rclone(args.s3, Path(name), args.files)


if __name__ == "__main__":
    main()
