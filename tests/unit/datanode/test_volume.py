"""A volume's identity: made once, kept, locked, and never mistaken for another's."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from dfslib.errors import ForeignVolume, InputOutput, Unavailable
from dfslib.peer.enrolment.mount_points import MountPoints
from dfslib.peer.enrolment.volume import Volume
from dfslib.runtime.logs import event
from dfslib.runtime.system import CHANCE, DISK
from dfslib.version import FORMAT_VERSION


def test_identity_stays(tmp_path: Path) -> None:
    root = tmp_path / "deep" / "root"
    volume = Volume.open(root, CHANCE, DISK)
    node_id = volume.node_id
    assert len(node_id) == 32
    assert volume.cluster_id == ""
    volume.bind("cluster", 0)
    volume.bind("cluster", 0)
    volume.close()
    again = Volume.open(root, CHANCE, DISK)
    assert (again.node_id, again.cluster_id) == (node_id, "cluster")
    with pytest.raises(ForeignVolume, match="belongs to cluster cluster"):
        again.bind("another", 0)
    assert json.loads((root / "identity.json").read_text())["cluster_id"] == "cluster"
    again.close()
    again.close()


def test_the_epoch_only_grows(tmp_path: Path) -> None:
    volume = Volume.open(tmp_path, CHANCE, DISK)
    assert volume.epoch == 0
    volume.bind("c", 3)
    with pytest.raises(Unavailable, match="out of date"):
        volume.bind("c", 2)
    with pytest.raises(ForeignVolume):
        volume.bind("other", 9)
    volume.close()
    again = Volume.open(tmp_path, CHANCE, DISK)
    assert (again.cluster_id, again.epoch) == ("c", 3)
    again.bind("c", 4)
    assert json.loads((tmp_path / "identity.json").read_text())["epoch"] == 4
    again.close()


def test_a_volume_from_before_epochs(tmp_path: Path) -> None:
    Volume.open(tmp_path, CHANCE, DISK).close()
    (tmp_path / "identity.json").write_text('{"node_id": "a", "cluster_id": "c", "format": 1}')
    (tmp_path / "metadata").rmdir()
    volume = Volume.open(tmp_path, CHANCE, DISK)
    assert (volume.cluster_id, volume.epoch) == ("c", 0)
    assert (tmp_path / "metadata").is_dir()
    volume.close()


def test_in_use_by_another_process(tmp_path: Path) -> None:
    volume = Volume.open(tmp_path, CHANCE, DISK)
    script = (
        "import pathlib, random, sys; from dfslib.peer.enrolment.volume import Volume; "
        "from dfslib.runtime.system import DISK; Volume.open(pathlib.Path(sys.argv[1]), random.Random(), DISK)"
    )
    other = subprocess.run([sys.executable, "-c", script, str(tmp_path)], capture_output=True, text=True)
    assert other.returncode == 1
    assert "in use by another process" in other.stderr
    with pytest.raises(ForeignVolume, match="in use"):
        Volume.open(tmp_path, CHANCE, DISK)
    volume.close()
    Volume.open(tmp_path, CHANCE, DISK).close()


def test_a_folder_with_other_things_is_refused(tmp_path: Path) -> None:
    (tmp_path / "thesis.tex").write_text("...")
    with pytest.raises(ForeignVolume, match=r"thesis\.tex"):
        Volume.open(tmp_path, CHANCE, DISK)
    assert [path.name for path in tmp_path.iterdir()] == ["thesis.tex"]


def test_blocks_without_identity_are_refused(tmp_path: Path) -> None:
    Volume.open(tmp_path, CHANCE, DISK).close()
    (tmp_path / "identity.json").unlink()
    (tmp_path / "blocks" / "0100").touch()
    with pytest.raises(ForeignVolume):
        Volume.open(tmp_path, CHANCE, DISK)


def test_a_new_file_system_and_a_first_start_cut_short_are_accepted(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "lock").touch()
    (tmp_path / "identity.json.new").write_text("{")
    Volume.open(tmp_path, CHANCE, DISK).close()


def test_a_broken_identity_is_not_replaced(tmp_path: Path) -> None:
    Volume.open(tmp_path, CHANCE, DISK).close()
    (tmp_path / "identity.json").write_text("")
    with pytest.raises(InputOutput):
        Volume.open(tmp_path, CHANCE, DISK)
    assert (tmp_path / "identity.json").read_text() == ""


@pytest.mark.parametrize("format", [FORMAT_VERSION + 1, 0])
def test_a_newer_format_or_a_format_that_is_none_is_refused(tmp_path: Path, format: int) -> None:
    (tmp_path / "identity.json").write_text(json.dumps({"node_id": "a", "cluster_id": "", "format": format}))
    with pytest.raises(ForeignVolume, match=f"format {format}"):
        Volume.open(tmp_path, CHANCE, DISK)


def test_an_older_volume_that_takes_no_writes_still_joins_its_cluster(tmp_path):
    (tmp_path / "identity.json").write_text(json.dumps({"node_id": "a", "cluster_id": "c", "format": 1, "epoch": 3}))
    volume = Volume.open(tmp_path, CHANCE, DISK)
    (tmp_path / "identity.json.new").mkdir()
    volume.bind("c", 3)
    with pytest.raises(IsADirectoryError):
        volume.bind("c", 4)
    assert _format(tmp_path) == 1
    (tmp_path / "identity.json.new").rmdir()
    volume.bind("c", 3)
    assert _format(tmp_path) == FORMAT_VERSION
    volume.close()


def _format(root: Path) -> int:
    return int(json.loads((root / "identity.json").read_text())["format"])


def test_writes_follow_the_folder_and_not_its_name(tmp_path):
    volume = Volume.open(tmp_path / "root", CHANCE, DISK)
    volume.require_present()
    (tmp_path / "root").rename(tmp_path / "away")
    (tmp_path / "root").mkdir()
    volume.bind("cluster", 1)
    assert not list((tmp_path / "root").iterdir())
    assert event("said", path=volume.pinned / "tmp") == f"said path={tmp_path}/away/tmp"
    with pytest.raises(ForeignVolume, match="unmounted"):
        volume.require_present()
    volume.close()


def test_what_a_datanode_leaves_in_its_emptied_folder_is_no_obstacle_but_blocks_are(tmp_path):
    (tmp_path / "blocks/00").mkdir(parents=True)
    position, block = tmp_path / "position-000001-02-ab", tmp_path / "blocks/00/0100"
    for path in (position, block, tmp_path / "scrub.json"):
        path.touch()
    with pytest.raises(ForeignVolume, match="blocks"):
        Volume.open(tmp_path, CHANCE, DISK)
    assert position.exists()
    block.unlink()
    Volume.open(tmp_path, CHANCE, DISK).close()
    assert not position.exists()


def test_no_volume_is_created_below_an_unmounted_entry_of_fstab(tmp_path):
    fstab, mountinfo, root = tmp_path / "fstab", tmp_path / "mountinfo", tmp_path / "my disk/volume"
    fstab.write_text(f"# x {tmp_path}\n\nUUID=1 none swap\nUUID=2\t{tmp_path}/my\\040disk/ ext4 nofail\n")
    mountinfo.write_text("1 0 8:1 / / rw\n")
    mounts = MountPoints(None, fstab, mountinfo)
    with pytest.raises(ForeignVolume, match=r"nothing is mounted at .*my disk, but .*fstab lists it"):
        Volume.open(root, CHANCE, DISK, mounts=mounts)
    assert not root.parent.exists()
    mountinfo.write_text(f"1 0 8:1 / / rw\n2 1 8:2 / {tmp_path}/my\\040disk rw\n")
    Volume.open(root, CHANCE, DISK, mounts=mounts).close()
