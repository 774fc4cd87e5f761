"""Fixtures: a cluster of a module with one or two mounts of it, or a cluster and mounts to break."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from dfslib.datanode.store.plain_copy import bytes_left_to_blocks
from tests.cluster.conftest import cluster, make_cluster
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.real_cluster import Cluster
from tests.mount.real_mount import MakeMount, MakeSharedMount, Mount
from tests.mount.volume_host import Host
from tests.suites import require

__all__ = ["cluster", "make_cluster"]

DEVICE = Path("/dev/fuse")


def pytest_runtest_setup() -> None:
    if not os.access(DEVICE, os.R_OK | os.W_OK):
        pytest.skip(f"mounts need read and write access to {DEVICE}")
    if os.geteuid() != 0:
        require("fusermount3")


@pytest.fixture
def room_for_copies(tmp_path: Path) -> None:
    """On a disk that is nearly full datanodes make no copies for the kernel to read (docs/mounting.md), and a test
    would wait for one until its deadline."""
    disk = shutil.disk_usage(tmp_path)
    needed = bytes_left_to_blocks(disk.total) + (256 << 20)  # with a datanode's reserve, and the test's files
    if disk.free < needed:
        pytest.fail(f"{tmp_path} has {disk.free >> 20} MiB free, not {needed >> 20}: make room, or set TMPDIR")


@pytest.fixture(scope="module")
def make_shared_mount(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MakeSharedMount]:
    folder = tmp_path_factory.mktemp("mounts")
    made: list[Mount] = []

    def make(*arguments: str) -> Mount:
        mount = Mount(cluster.url, folder / f"m{len(made) + 1}", *arguments)
        made.append(mount)
        mount.start()
        return mount

    try:
        yield make
    finally:
        for mount in reversed(made):
            mount.clean_up()


@pytest.fixture(scope="module")
def mount(make_shared_mount: MakeSharedMount) -> Mount:
    """The module's mount. Use directories of your own."""
    return make_shared_mount()


@pytest.fixture(scope="module")
def other_mount(mount: Mount, make_shared_mount: MakeSharedMount) -> Mount:
    """A second mount of the same tree."""
    return make_shared_mount()


@pytest.fixture(scope="module")
def exporter(cluster: Cluster) -> Iterator[Exporter]:
    """Exports a folder as /alice, to be written."""
    made = Exporter(cluster, "/alice:rw")
    made.start()
    yield made
    made.stop()


@pytest.fixture
def folder(mount: Mount, request: pytest.FixtureRequest) -> Path:
    """A directory of the test's own in the module's mount."""
    name: str = request.node.name
    made = mount.path / name.replace("/", "_")[:100]
    made.mkdir()
    return made


@pytest.fixture
def make_mount(tmp_path: Path) -> Iterator[MakeMount]:
    made: list[Mount] = []

    def make(url: str, *arguments: str) -> Mount:
        mount = Mount(url, tmp_path / f"m{len(made) + 1}", *arguments)
        made.append(mount)
        mount.start()
        return mount

    try:
        yield make
    finally:
        for mount in reversed(made):
            mount.clean_up()


@pytest.fixture
def make_host(tmp_path: Path) -> Iterator[Callable[[str], Host]]:
    """Starts a process that serves volumes of the cluster at a URL."""
    made: list[Host] = []

    def make(url: str) -> Host:
        made.append(Host(url, tmp_path / f"host{len(made) + 1}"))
        return made[-1]

    try:
        yield make
    finally:
        for host in made:
            host.close()
