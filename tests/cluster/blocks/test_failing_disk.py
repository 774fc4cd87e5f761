"""A disk that fails to write, below real processes: what is said to be on disk is there when the power has been cut."""

from __future__ import annotations

import contextlib
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from random import SystemRandom

import pytest
import requests

from dfslib.model import BlockId
from dfslib.runtime.ids import BlockIds
from dfslib.wire import routes
from tests.cluster.harness.plain_http import read_file
from tests.cluster.harness.real_cluster import Cluster, Server, free_ports, wait_until
from tests.cluster.harness.sick_disk import AVAILABLE, SickDisk
from tests.keyed_volume import WITH_PASS, make_keyed_volume

pytestmark = pytest.mark.skipif(not AVAILABLE, reason="only root can mount a disk that fails")
new_id = BlockIds(time.time_ns, SystemRandom())
SMALL, LARGE = os.urandom(30_000), os.urandom(5 << 20)


class Sick:
    """A datanode on a disk that fails, without a namenode: nobody tells it to delete what it is given."""

    def __init__(self, folder: Path, disk: SickDisk, top: Path | None = None) -> None:
        self.disk = disk
        volume = (top or disk.mount) / "volume"
        port, nobody = free_ports(2)
        self.server = Server(
            "sick",
            folder,
            {
                "DFS_NODE_CLASS": "data_node.DataNode",
                "DFS_FS_ROOT": str(volume),
                "DFS_HOST": "127.0.0.1",
                "DFS_PORT": str(port),
                "DFS_NAMENODE_URL": f"http://127.0.0.1:{nobody}/",
                "DFS_RESERVED_SPACE": "1MiB",
                "DFS_STOP_TIMEOUT": "5",
            },
        )
        make_keyed_volume(volume)
        self.start()

    def start(self) -> None:
        self.server.start()
        wait_until(self._answers, "the datanode answers")

    def _answers(self) -> bool:
        assert self.server.running(), self.server.log.read_text()
        try:
            return requests.get(f"{self.server.url}/healthz", timeout=60).status_code == 503
        except requests.ConnectionError:
            return False

    def put(self, block: BlockId, data: bytes, *, sync: bool) -> int:
        headers = {routes.HEADER_SYNC: str(sync).lower(), **WITH_PASS}
        return requests.put(self.server.url + routes.block(block), data=data, headers=headers, timeout=60).status_code

    def sync(self) -> int:
        return requests.post(self.server.url + routes.SYNC, headers=WITH_PASS, timeout=60).status_code

    def get(self, block: BlockId) -> bytes | None:
        answer = requests.get(f"{self.server.url}{routes.block(block)}?local=true", headers=WITH_PASS, timeout=60)
        assert answer.status_code in (200, 404), answer.text
        return answer.content if answer.status_code == 200 else None

    def cut_power(self, *, repair: bool = True) -> None:
        self.server.kill()
        # Any container that starts on this machine may keep the file system in memory, as this namespace tries to.
        keeping = ["unshare", "--mount", "sh", "-c", "exec cat >/dev/null"]
        with subprocess.Popen(keeping, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as keeper:
            assert keeper.stdout is not None
            keeper.stdout.read()
            self.disk.cut_power(repair=repair)

    def after_a_power_cut(self, *, repair: bool = True) -> None:
        self.cut_power(repair=repair)
        self.start()


@pytest.fixture
def sick(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Sick]:
    with contextlib.ExitStack() as stack:
        disk = SickDisk(tmp_path, journal=request.param == "journal")
        stack.callback(disk.close)
        made = Sick(tmp_path, disk)
        stack.callback(made.server.kill)
        yield made


@pytest.mark.parametrize("sick", ["no journal"], indirect=True)
def test_a_sync_that_failed_succeeds_only_once_all_is_on_disk(sick: Sick) -> None:
    before, small, large = new_id(), new_id(), new_id()
    assert sick.put(before, SMALL, sync=False) == 201
    assert sick.sync() == 204
    assert sick.put(large, LARGE, sync=False) == 201
    sick.disk.fail()
    assert sick.put(small, SMALL, sync=False) == 201  # its writeback starts at once, so the disk must fail first
    assert [sick.sync() for _ in range(3)] == [500, 500, 500]
    assert sick.get(small) == SMALL  # the memory has it
    sick.disk.heal()
    wait_until(lambda: sick.sync() == 204, "the disk works again")
    sick.after_a_power_cut()
    assert [sick.get(block) for block in (before, small, large)] == [SMALL, SMALL, LARGE]


@contextlib.contextmanager
def on_overlay(folder, disk):
    """Run a datanode on an overlay whose upper directory is on `disk`."""
    lower, merged, upper, work = folder / "lower", folder / "merged", disk.mount / "upper", disk.mount / "work"
    for path in (lower, merged, upper, work):
        path.mkdir(exist_ok=True)
    options = f"lowerdir={lower},upperdir={upper},workdir={work}"
    subprocess.run(["mount", "-t", "overlay", "-o", options, "overlay", merged], check=True)
    with contextlib.ExitStack() as stack:
        stack.callback(subprocess.run, ["umount", merged], check=True)
        made = Sick(folder, disk, merged)
        stack.callback(made.server.kill)
        yield made


@pytest.mark.parametrize("count", [1, 300])
def test_a_sync_on_overlayfs_succeeds_only_once_all_is_on_disk(tmp_path, count):
    with contextlib.closing(SickDisk(tmp_path, journal=False)) as disk:
        with on_overlay(tmp_path, disk) as sick:
            assert sick.sync() == 204
            blocks = [new_id() for _ in range(count)]
            assert {sick.put(block, SMALL, sync=False) for block in blocks[:-1][:100]} <= {201}
            disk.fail()
            assert sick.put(blocks[-1], SMALL, sync=False) == 201
            subprocess.run(["sync", "-f", disk.mount], check=False, capture_output=True)  # the kernel's writeback
            disk.heal()
            assert {sick.put(block, SMALL, sync=False) for block in blocks[100:-1]} <= {201}
            wait_until(lambda: sick.sync() == 204, "the disk works again")
        disk.cut_power()
        with on_overlay(tmp_path, disk) as sick:
            assert [block for block in blocks if sick.get(block) != SMALL] == []


@pytest.mark.parametrize("sick", ["no journal", "journal"], indirect=True)
def test_the_space_of_synced_blocks_is_not_reused_after_a_power_cut(sick: Sick) -> None:
    blocks = {new_id(): os.urandom(size) for size in (30_000, 30_000, 3 << 20, 5 << 20)}
    assert sick.sync() == 204
    assert {sick.put(block, data, sync=False) for block, data in blocks.items()} == {201}
    assert sick.sync() == 204
    sick.after_a_power_cut(repair=False)
    statuses = {sick.put(new_id(), data, sync=True) for data in [SMALL, LARGE] * 8}
    sick.after_a_power_cut()
    assert [block for block, data in blocks.items() if sick.get(block) != data] == []
    assert statuses == {201}


@pytest.mark.parametrize(("sick", "is_shared"), [("no journal", True), ("journal", False)], indirect=["sick"])
def test_a_sync_writes_the_files_of_other_programs_only_without_a_journal(sick: Sick, is_shared: bool) -> None:
    other = sick.disk.mount / "other"
    assert sick.sync() == 204
    other.write_bytes(SMALL)
    assert sick.put(new_id(), SMALL, sync=False) == 201
    assert sick.sync() == 204
    sick.cut_power()
    assert (other.exists() and other.read_bytes() == SMALL) == is_shared


@pytest.mark.parametrize("sick", ["no journal"], indirect=True)
def test_a_datanode_does_not_free_a_block_on_a_file_system_that_needs_fsck(sick: Sick) -> None:
    block = new_id()
    assert sick.sync() == 204
    assert sick.put(block, SMALL, sync=True) == 201
    sick.cut_power(repair=False)
    sick.server.start()
    wait_until(lambda: not sick.server.running(), "it ends")
    assert "run fsck" in sick.server.log.read_text().splitlines()[-1]
    sick.disk.cut_power()
    sick.start()
    assert sick.get(block) == SMALL


@pytest.mark.parametrize("sick", ["no journal", "journal"], indirect=True)
@pytest.mark.parametrize("data", [SMALL, LARGE], ids=["small", "large"])
def test_a_block_that_could_not_be_synced_is_not_acknowledged_by_another_attempt(sick: Sick, data: bytes) -> None:
    block, other = new_id(), new_id()
    assert sick.put(other, SMALL, sync=True) == 201
    sick.disk.fail()
    assert all(sick.put(block, data, sync=True) >= 500 for _ in range(3))
    assert sick.get(block) is None
    sick.disk.heal()
    statuses = [sick.put(block, data, sync=True) for _ in range(2)]
    sick.after_a_power_cut()
    assert sick.get(other) == SMALL
    assert sick.get(block) == (data if 201 in statuses else None)


@pytest.mark.parametrize("sick", ["journal"], indirect=True)
def test_a_file_system_that_has_given_up_acknowledges_nothing_more(sick: Sick) -> None:
    block = new_id()
    assert sick.sync() == 204
    sick.disk.fail()
    assert sick.put(block, SMALL, sync=False) == 201
    statuses = [sick.sync() for _ in range(2)]
    assert statuses == [500, 500]
    sick.disk.heal()
    statuses += [sick.sync() for _ in range(2)]
    acknowledged = 204 in statuses
    sick.after_a_power_cut()
    assert not acknowledged or sick.get(block) == SMALL


@pytest.mark.parametrize("sick", ["journal"], indirect=True)
def test_a_datanode_that_cannot_start_on_such_a_one_names_its_folder(sick: Sick) -> None:
    assert sick.put(new_id(), SMALL, sync=False) == 201
    sick.disk.fail()
    wait_until(lambda: sick.sync() == 500 and "Read-only" in sick.server.log.read_text(), "it has given up")
    sick.server.kill()
    sick.server.start()
    wait_until(lambda: not sick.server.running(), "it ends")
    assert sick.server.env["DFS_FS_ROOT"] in sick.server.log.read_text().splitlines()[-1]


@pytest.mark.parametrize("sick", ["no journal"], indirect=True)
def test_a_process_answers_for_what_the_one_before_it_left(sick: Sick) -> None:
    block = new_id()
    assert sick.sync() == 204
    sick.disk.fail()
    assert sick.put(block, SMALL, sync=False) == 201
    sick.server.kill()
    sick.start()
    assert sick.sync() == 500
    sick.disk.heal()
    wait_until(lambda: sick.sync() == 204, "the disk works again")
    sick.after_a_power_cut()
    assert sick.get(block) == SMALL


@pytest.mark.parametrize("journal", [True, False], ids=["journal", "no journal"])
def test_a_namenode_whose_disk_fails_ends_and_what_it_acknowledged_is_there(tmp_path: Path, journal: bool) -> None:
    with contextlib.ExitStack() as stack:
        disk = SickDisk(tmp_path, journal=journal)
        stack.callback(disk.close)
        cluster = Cluster(tmp_path, 2, DFS_DB_PATH=str(disk.mount / "namenode"))
        stack.callback(cluster.stop)
        cluster.start()
        kept: dict[str, bytes] = {}

        def put() -> int:
            path, data = f"/fs/f{len(kept)}", os.urandom(3000)
            try:
                status = requests.put(cluster.url.rstrip("/") + path, data=data, timeout=60).status_code
            except requests.ConnectionError:
                return 0
            if status == 201:
                kept[path] = data
            return status

        assert [put() for _ in range(5)] == [201] * 5
        disk.fail()
        while put() == 201:  # what its file has room for
            assert len(kept) < 5000
        wait_until(lambda: not cluster.namenode.running(), "it ends")
        line = cluster.namenode.log.read_text().splitlines()[-1]
        assert line.startswith("server.py: ")
        assert "start the namenode again" in line
        disk.heal()
        disk.cut_power()
        cluster.namenode.start()
        cluster.wait_alive()
        assert [path for path, data in kept.items() if read_file(cluster.url, path).body != data] == []
        assert put() in (200, 201), "the one that was refused then may be there"
