"""An fsync in an export succeeds only for what the exporter's disk has."""

from __future__ import annotations

import sys
from contextlib import ExitStack, closing
from pathlib import Path

from tests.cluster.exporter import Exporter
from tests.cluster.real_cluster import Cluster
from tests.cluster.sick_disk import SickDisk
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


def test_a_writer_is_told_of_an_error_that_another_mount_has_taken(
    cluster: Cluster, mount: Mount, other_mount: Mount, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        disk = stack.enter_context(closing(SickDisk(tmp_path, journal=True)))
        (folder := disk.mount / "folder").mkdir()
        exporter = Exporter(cluster, "/sick:rw", DFS_EXPORT_ROOT=str(folder))
        stack.callback(exporter.kill)
        exporter.start()
        (folder / "file").touch()
        run(["sync", "-f", str(folder)])
        disk.fail()
        files = [str(one.path / "sick/file") for one in (mount, other_mount)]
        run([sys.executable, "-c", SYNCS, *files, str(disk.ballast)])
