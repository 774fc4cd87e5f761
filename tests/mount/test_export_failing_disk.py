"""An fsync in an export succeeds only for what the exporter's disk has."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from uuid import uuid4

import pytest

from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.sick_disk import SickDisk
from tests.mount.real_mount import Mount, run

SYNCS = """
import os, sys

def fails(file):
    try:
        os.fsync(file)
    except OSError:
        return True

writer = os.open(sys.argv[1], os.O_WRONLY)
reader = os.open(sys.argv[2], os.O_RDONLY)
os.write(writer, b"x" * 200_000)
assert fails(reader)
os.unlink(sys.argv[3])  # the disk works again
assert fails(writer)
"""
APPENDS = """
import os, sys
file = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND | getattr(os, sys.argv[2]))
try:
    os.write(file, b"x" * 200_000)
except OSError:
    sys.exit()
sys.exit("the write has succeeded")
"""


@pytest.fixture
def name() -> str:
    """Of the test's export: the cluster is the module's."""
    return uuid4().hex


@pytest.fixture
def disk(cluster: Cluster, tmp_path: Path, name: str) -> Iterator[SickDisk]:
    """It fails, and has a `file`; exported under that name."""
    with ExitStack() as stack:
        made = stack.enter_context(closing(SickDisk(tmp_path, journal=True)))
        (folder := made.mount / "folder").mkdir()
        (folder / "file").touch()
        exporter = Exporter(cluster, f"/{name}:rw", name, DFS_EXPORT_ROOT=str(folder))
        stack.callback(exporter.kill)
        exporter.start()
        run(["sync", "-f", str(folder)])
        made.fail()
        yield made


def test_a_writer_is_told_of_an_error_that_another_mount_has_taken(
    disk: SickDisk, mount: Mount, other_mount: Mount, name: str
) -> None:
    files = [str(one.path / name / "file") for one in (mount, other_mount)]
    run([sys.executable, "-c", SYNCS, *files, str(disk.ballast)])


@pytest.mark.usefixtures("disk")
@pytest.mark.parametrize("flag", ["O_SYNC", "O_DSYNC"])
def test_an_append_that_is_to_be_synced_fails_with_the_disk(mount: Mount, name: str, flag: str) -> None:
    run([sys.executable, "-c", APPENDS, str(mount.path / name / "file"), flag])


TAKEN_LOCALLY = """
import os, sys

def fails(file):
    try:
        os.fsync(file)
    except OSError:
        return True

writer = os.open(sys.argv[1], os.O_WRONLY)
os.write(writer, b"x" * 200_000)
assert fails(os.open(sys.argv[2], os.O_RDONLY))
os.unlink(sys.argv[3])  # the disk works again
assert fails(writer)
"""


def test_a_writer_gets_an_error_that_a_local_program_has_received_first(disk, mount, name):
    files = [mount.path / name / "file", disk.mount / "folder/file", disk.ballast]
    run([sys.executable, "-c", TAKEN_LOCALLY, *map(str, files)])
