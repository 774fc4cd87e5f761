"""Copy the same files to a cluster and back through each interface, on three datanodes. Needs pytest and curl.

Each interface uses its own way to copy many files. Commands include their start-up time, and the mount its flush.
"""

from __future__ import annotations

import argparse
import asyncio
import filecmp
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import fsspec

from bench import slow_link
from bench.fsbench import drop_caches, timed
from http_client import AsyncNameNode, HttpNameNode
from tests.cluster.harness.real_cluster import ROOT, Cluster
from tests.mount.real_mount import Mount

_INPUTS: Final = {"1000 x 10 kB": (1000, 10_000), "200 x 300 kB": (200, 300_000), "1 x 200 MB": (1, 200_000_000)}

Copy = Callable[[Path, str], object]
"""Copies a local folder to the new directory with this name, or that directory to the new folder."""


def _run(*words: object) -> None:
    subprocess.run(list(map(str, words)), check=True, stdout=subprocess.DEVNULL)


def interfaces(url: str, mount: Path, client: HttpNameNode) -> dict[str, tuple[Copy, Copy]]:
    """Return each interface's upload and download."""

    def put_mounted(folder: Path, name: str) -> None:
        _run("cp", "-r", folder, mount / name)
        _run("sync", mount / name)

    def put_curl(folder: Path, name: str) -> None:
        client.mkdir(f"/{name}")
        _run("curl", "-fsS", "-T", f"{folder}/[0-{len(list(folder.iterdir())) - 1}]", f"{url}fs/{name}/")

    def get_curl(folder: Path, name: str) -> None:
        folder.mkdir()
        _run("curl", "-fsSL", "-o", f"{folder}/#1", f"{url}fs/{name}/[0-{len(client.ls(f'/{name}')) - 1}]")

    async def awaited(method: str, source: str, target: str) -> None:
        async with AsyncNameNode(url) as dfs:
            await getattr(dfs, method)(source, target)

    command = partial(_run, sys.executable, ROOT / "dfs.py", "--url", url)
    spec, _ = fsspec.url_to_fs(url.replace("http", "dfs", 1))
    return {
        "mount": (put_mounted, lambda folder, name: _run("cp", "-r", mount / name, folder)),
        "curl": (put_curl, get_curl),
        "dfs": (
            lambda folder, name: command("put", "-r", folder, f"/{name}"),
            lambda folder, name: command("get", "-r", f"/{name}", folder),
        ),
        "HttpNameNode": (
            lambda folder, name: client.put(folder, f"/{name}"),
            lambda folder, name: client.get(f"/{name}", folder),
        ),
        "AsyncNameNode": (
            lambda folder, name: asyncio.run(awaited("put", str(folder), f"/{name}")),
            lambda folder, name: asyncio.run(awaited("get", f"/{name}", str(folder))),
        ),
        "fsspec": (
            lambda folder, name: spec.put(str(folder), f"/{name}", recursive=True),
            lambda folder, name: spec.get(f"/{name}", str(folder), recursive=True),
        ),
    }


def measure(url: str, mount: Path, scratch: Path, only: list[str]) -> None:
    sources = [scratch / f"source{number}" for number in range(len(_INPUTS))]
    for source, (count, size) in zip(sources, _INPUTS.values(), strict=True):
        source.mkdir()
        for number in range(count):
            (source / str(number)).write_bytes(os.urandom(size))
    print("| seconds to upload, download |", " | ".join(_INPUTS), "|")
    with HttpNameNode(url) as client:
        for interface, (put, get) in interfaces(url, mount, client).items():
            if only and interface not in only:
                continue
            cells = []
            for source in sources:
                name, copy = f"{interface}-{source.name}", scratch / "copy"
                os.sync()
                put_s = timed(partial(put, source, name))
                if interface == "mount":
                    drop_caches()
                cells.append(f"{put_s:.2f}, {timed(partial(get, copy, name)):.2f}")
                names = [path.name for path in source.iterdir()]
                if len(filecmp.cmpfiles(source, copy, names, shallow=False)[0]) != len(names):
                    raise RuntimeError(f"{interface} returned other files than it was given")
                shutil.rmtree(copy)
            print(f"| {interface} |", " | ".join(cells), "|", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("only", nargs="*", metavar="INTERFACE", help="default: all")
    parser.add_argument("--delay-ms", type=float, help="add this round-trip time between all clients and servers")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.delay_ms:
        again = [sys.executable, "-m", "bench.interfaces", "--in-namespace", *args.only]
        sys.exit(subprocess.call(slow_link.command(args.delay_ms, again)))
    with tempfile.TemporaryDirectory(prefix="bench-", dir=ROOT) as name:
        cluster = Cluster(Path(name), 3)
        url = slow_link.delay_cluster(cluster) if args.in_namespace else cluster.url
        mount = Mount(url, Path(name) / "mount")
        if args.in_namespace:
            mount.sockets = "off"
        try:
            cluster.start()
            mount.start()
            measure(url, mount.path, Path(name), args.only)
        finally:
            mount.clean_up()
            cluster.stop()


if __name__ == "__main__":
    main()
