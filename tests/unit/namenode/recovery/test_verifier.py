"""What is done with the folder of a store before it is opened: each state in which a process may have left it."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from unittest.mock import patch

import lmdb
import pytest

from dfslib.errors import Unavailable
from dfslib.namenode.recovery.startup import verifier as verifier_module
from dfslib.namenode.recovery.startup.verifier import COPIES, Verifier
from dfslib.namenode.store.checker import Checker, CheckFailed
from dfslib.namenode.store.checkpoint_format import Encoder, Header, name_of
from dfslib.namenode.store.crashes import NAME as CRASH
from dfslib.namenode.store.crashes import Crashes
from dfslib.namenode.store.environment import DATA, LOCKS
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.marker import NAME as MARKER
from dfslib.namenode.store.marker import Marker, read_marker, write_marker
from dfslib.namenode.store.quarantine import PREFIX, REASON
from dfslib.namenode.store.store_check import Verdict
from dfslib.runtime.clocks import Clock
from dfslib.runtime.system import DISK, SYSTEM
from dfslib.tree import keys
from dfslib.tree.records import ClusterRecord, encode
from dfslib.version import FIRST_FORMAT, FORMAT_VERSION
from tests.deadline import DEADLINE_S
from tests.unit.namenode.stores import CLUSTER, HARMS, change_store, harm_store, make_store, open_store

OTHER = "d" * 32
TIME_NS = 1_700_000_000 * 10**9


class Store:
    """A folder and what has become of it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.opened = 0

    def verifier(self, *, has_others: bool = False) -> Verifier:
        """As a process makes it that starts."""

        def count() -> None:
            self.opened += 1

        told = Crashes(self.folder).last_crash()
        checker = Checker(self.folder)
        ports = SYSTEM._replace(clock=Clock(lambda: TIME_NS, lambda: 0.0))
        return Verifier(self.folder, checker, told, count, ports, has_others=has_others)

    def admit(self) -> Verifier:
        """As a start does it."""
        verifier = self.verifier()
        admitted = asyncio.run(verifier.admit())
        assert admitted == bool(self.opened)
        return verifier

    @property
    def aside(self) -> list[Path]:
        return sorted(self.folder.glob(f"{PREFIX}*"))


@pytest.fixture
def store(tmp_path: Path) -> Store:
    """One that was opened before, and closed."""
    folder = tmp_path / "namenode"
    make_store(folder, 8)
    write_marker(folder, Marker(CLUSTER, begun=True), DISK)
    return Store(folder)


def require_set_aside(store: Store, verifier: Verifier, reason: str, cluster_id: str = CLUSTER) -> None:
    assert verifier.remnant is not None
    assert verifier.remnant.cluster_id == cluster_id
    assert reason in verifier.remnant.reason
    assert not (store.folder / DATA).exists()
    assert reason in (store.aside[-1] / REASON).read_text()
    marker = read_marker(store.folder)
    assert marker is not None
    assert marker.set_aside is not None
    assert (marker.begun, marker.cluster_id, marker.suspect) == (True, cluster_id, "")
    assert marker.set_aside.folder == store.aside[-1].name
    assert store.opened == 1  # the one that is to be filled


def test_a_new_folder(tmp_path: Path) -> None:
    store = Store(tmp_path)
    verifier = store.admit()
    assert (verifier.remnant, store.opened) == (None, 1)
    assert read_marker(tmp_path) == Marker()
    verifier.opened(CLUSTER)
    assert read_marker(tmp_path) == Marker(CLUSTER, begun=True)


def test_a_good_store_is_opened(store: Store) -> None:
    verifier = store.admit()
    assert (verifier.remnant, store.aside, store.opened) == (None, [], 1)
    assert verifier.marker.checked_ns == TIME_NS


@pytest.mark.parametrize("log", [b"", b"of a form to come"])
@pytest.mark.parametrize("kind", ["small", "large", "often started"])
def test_a_store_of_a_newer_format_is_refused_before_anything_is_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, log: bytes
) -> None:
    def contents() -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file() and path.name != LOCKS}

    make_store(tmp_path, 8, format=FORMAT_VERSION + 1)
    write_marker(tmp_path, Marker(CLUSTER, begun=True, starts=9 if kind == "often started" else 0), DISK)
    if log:
        max(tmp_path.glob("log/*.log")).write_bytes(log)
    if kind == "large":
        monkeypatch.setattr(verifier_module, "SMALL_BYTES", 0)
    store, before = Store(tmp_path), contents()
    with pytest.raises(Unavailable, match="start the version"):
        store.admit()
    assert (store.opened, contents()) == (0, before)


def test_a_store_of_a_newer_format_is_refused_where_the_first_look_at_it_has_failed(tmp_path: Path) -> None:
    make_store(tmp_path, 8, format=FORMAT_VERSION + 1)
    write_marker(tmp_path, Marker(CLUSTER, begun=True, starts=9), DISK)
    store = Store(tmp_path)
    with patch.object(Checker, "check", side_effect=CheckFailed("no process can be started")):
        verifier = store.admit()
    with pytest.raises(Unavailable, match="start the version"):
        asyncio.run(verifier.check_first())
    assert store.aside == []


@pytest.mark.parametrize("harm", ["zero_the_metas", "cut_off", "change_names", "swap_metas"])
def test_a_damaged_store_is_set_aside(store: Store, harm: str) -> None:
    harm_store(store.folder, HARMS[harm], 3)
    damaged = (store.folder / DATA).read_bytes()
    verifier = store.admit()
    require_set_aside(store, verifier, "")
    assert (store.aside[0] / DATA).read_bytes() == damaged


@pytest.mark.parametrize("suspect", ["", "a bad page"])
def test_who_is_to_lead_a_group_reads_nothing_before(store: Store, suspect: str) -> None:
    """That takes seconds, and all wait for it: what a check would find is found beside."""
    harm_store(store.folder, HARMS["change_names"], 3)
    write_marker(store.folder, Marker(CLUSTER, begun=True, suspect=suspect), DISK)
    verifier = store.verifier(has_others=True)
    assert asyncio.run(verifier.admit())
    assert (verifier.remnant, store.opened) == (None, 1)
    verifier.opened(CLUSTER)
    asyncio.run(asyncio.wait_for(verifier.watch(), DEADLINE_S))
    found = read_marker(store.folder)
    assert found is not None and found.suspect


def test_an_emptied_store_is_no_new_one(store: Store) -> None:
    os.truncate(store.folder / DATA, 0)
    require_set_aside(store, store.admit(), "empty")


def test_a_store_that_is_gone_is_no_new_one(store: Store) -> None:
    (store.folder / DATA).unlink()
    require_set_aside(store, store.admit(), "missing")


def test_the_store_of_another_cluster(store: Store, tmp_path: Path) -> None:
    make_store(tmp_path / "other", 3, OTHER)
    shutil.copy(tmp_path / "other" / DATA, store.folder / DATA)
    require_set_aside(store, store.admit(), f"the metadata of cluster {OTHER}")


def test_a_store_without_a_cluster(store: Store) -> None:
    (store.folder / DATA).unlink()
    LmdbEngine(store.folder, SYSTEM).close()
    require_set_aside(store, store.admit(), "no cluster record")


@pytest.mark.parametrize("size", [0, 4096, 8192])
def test_a_first_start_that_was_interrupted_begins_anew(tmp_path: Path, size: int) -> None:
    write_marker(tmp_path, Marker(), DISK)
    (tmp_path / DATA).write_bytes(bytes(size))
    store = Store(tmp_path)
    assert (store.admit().remnant, store.opened, store.aside) == (None, 1, [])
    assert not (tmp_path / DATA).exists()


def test_a_first_start_that_was_interrupted_after_its_commit_goes_on(store: Store) -> None:
    write_marker(store.folder, Marker(), DISK)
    before = (store.folder / DATA).read_bytes()
    assert (store.admit().remnant, store.opened) == (None, 1)
    assert (store.folder / DATA).read_bytes() == before


def test_what_nobody_began_here_is_kept(store: Store) -> None:
    """An empty namenode waited here; then somebody put a store into its folder."""
    change_store(engine := open_store(store.folder), 100, 100)
    engine.close()
    write_marker(store.folder, Marker(), DISK)
    harm_store(store.folder, HARMS["zero_the_metas"], 1)
    verifier = store.admit()
    assert len(store.aside) == 1
    assert verifier.remnant is not None


class TestOfAnOlderRelease:
    """It wrote no marker."""

    def test_a_good_store(self, store: Store) -> None:
        (store.folder / MARKER).unlink()
        assert (store.admit().remnant, store.opened) == (None, 1)

    def test_a_damaged_one(self, store: Store) -> None:
        (store.folder / MARKER).unlink()
        harm_store(store.folder, HARMS["cut_off"], 1)
        require_set_aside(store, store.admit(), "", cluster_id="")

    @pytest.mark.parametrize("gone", [True, False])
    def test_an_emptied_one_whose_copies_tell_of_it(self, store: Store, gone: bool) -> None:
        (store.folder / MARKER).unlink()
        header = Header("journal", CLUSTER, 0, 1, 2, 5)
        (store.folder / COPIES).mkdir()
        encoder = Encoder()
        copy = store.folder / COPIES / str(name_of(header))
        copy.write_bytes(encoder.header(header) + encoder.end())
        os.truncate(store.folder / DATA, 0)
        if gone:
            (store.folder / DATA).unlink()
        verifier = store.admit()
        require_set_aside(store, verifier, "missing" if gone else "empty")
        assert copy.name in map(str, verifier.aside(store.folder))

    def test_a_first_start_that_was_interrupted(self, tmp_path: Path) -> None:
        (tmp_path / DATA).write_bytes(b"")
        store = Store(tmp_path)
        assert (store.admit().remnant, store.opened) == (None, 1)


def test_the_marker_is_damaged(store: Store) -> None:
    """Nothing in it is believed, and the store is checked before it is opened."""
    text = (store.folder / MARKER).read_text()
    assert CLUSTER in text
    (store.folder / MARKER).write_text(text.replace(CLUSTER, OTHER))
    verifier = store.verifier()
    assert not asyncio.run(verifier.admit())
    asyncio.run(verifier.check_first())
    verifier.open()
    assert (verifier.remnant, store.opened, store.aside) == (None, 1, [])


def _suspect(folder: Path) -> None:
    write_marker(folder, Marker(CLUSTER, begun=True, suspect="a page"), DISK)


def _crashed(folder: Path) -> None:
    (folder / CRASH).write_text("Fatal Python error: Bus error\n\nThread 1\n")


def _never_checked(folder: Path) -> None:
    write_marker(folder, Marker(CLUSTER, begun=True, starts=3), DISK)


SUSPICIONS: list[tuple[Callable[[Path], None], str]] = [
    (_suspect, "a page"),
    (_crashed, "Bus error"),
    (_never_checked, "opened 3 times"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("suspicion", "reason"), SUSPICIONS)
@pytest.mark.parametrize("damaged", [False, True])
def test_what_the_last_end_tells_is_looked_into_before_the_store_is_opened(
    store: Store, suspicion: Callable[[Path], None], reason: str, damaged: bool
) -> None:
    suspicion(store.folder)
    if damaged:
        harm_store(store.folder, HARMS["zero_the_metas"], 3)
    verifier = store.verifier()
    assert not asyncio.run(verifier.admit())
    assert (store.opened, reason in verifier.detail) == (0, True)
    again = store.verifier()  # the process ended before the check did
    assert not asyncio.run(again.admit())
    assert (store.opened, reason in again.detail) == (0, True)
    asyncio.run(again.check_first())
    again.open()
    if damaged:
        require_set_aside(store, again, "")
    else:
        assert (store.opened, store.aside) == (1, [])
        assert reason in again.marker.absolved
        assert store.verifier().marker.suspect == ""


@pytest.mark.slow
def test_a_large_store_is_looked_at_and_checked_beside(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verifier_module, "SMALL_BYTES", 1)
    for start in range(1, 4):
        assert store.admit().marker.starts == start
        store.opened = 0
    assert not asyncio.run(store.verifier().admit())


def test_a_large_store_that_cannot_be_opened(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verifier_module, "SMALL_BYTES", 1)
    os.truncate(store.folder / DATA, 4096)
    require_set_aside(store, store.admit(), "")


def test_an_open_store_is_checked_at_once_where_it_was_not_before(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verifier_module, "SMALL_BYTES", 1)
    verifier = store.admit()
    verifier.opened(CLUSTER)

    async def run() -> None:
        watch = asyncio.create_task(verifier.watch())
        async with asyncio.timeout(60):
            while verifier.marker.starts:  # noqa: ASYNC110 - a marker on a disk wakes nobody
                await asyncio.sleep(0.01)
        watch.cancel()

    asyncio.run(run())
    marker = read_marker(store.folder)
    assert marker is not None
    assert (marker.starts, marker.checked_ns) == (0, TIME_NS)


@pytest.mark.parametrize(("folder", "verdicts"), [(".", ["checkpoint"]), ("missing", ["check"])])
def test_the_first_check_gives_way_to_a_checkpoint_unless_that_fails(
    store: Store, monkeypatch: pytest.MonkeyPatch, folder: str, verdicts: list[str]
) -> None:
    monkeypatch.setattr(verifier_module, "SMALL_BYTES", 1)
    verifier = store.admit()
    verifier.opened(CLUSTER)
    found: list[str] = []
    checked = verifier.checked

    def note(verdict: Verdict) -> None:
        found.append("check" if verdict.header is None else "checkpoint")
        checked(verdict)

    async def run() -> None:
        watch = asyncio.create_task(verifier.watch())
        await asyncio.sleep(0)
        assert verifier.is_checking
        with contextlib.suppress(CheckFailed):
            await verifier.write_checkpoint(Header("checkpoint", CLUSTER, 0, 0, 0, 0), store.folder / folder / "file")
        async with asyncio.timeout(DEADLINE_S):
            while verifier.marker.starts or verifier.is_checking:  # noqa: ASYNC110 - a marker on a disk wakes nobody
                await asyncio.sleep(0.01)
        watch.cancel()

    monkeypatch.setattr(verifier, "checked", note)
    asyncio.run(run())
    assert found == verdicts


def test_damage_of_an_open_store_is_found_beside(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verifier_module, "SMALL_BYTES", 1)
    verifier = store.admit()
    verifier.opened(CLUSTER)
    harm_store(store.folder, HARMS["change_names"], 3)

    async def run() -> str:
        watch = asyncio.create_task(verifier.watch())
        async with asyncio.timeout(60):
            reason = await verifier.damaged()
        await watch
        return reason

    reason = asyncio.run(run())
    marker = read_marker(store.folder)
    assert marker is not None
    assert marker.suspect == reason != ""


def test_what_is_met_makes_the_next_start_check(store: Store) -> None:
    verifier = store.admit()
    verifier.opened(CLUSTER)
    assert not verifier.met("a record cannot be read")
    assert not verifier.met("another one")
    assert asyncio.run(verifier.damaged()) == "a record cannot be read"
    store.opened = 0
    again = store.verifier()
    assert not asyncio.run(again.admit())
    asyncio.run(again.check_first())
    again.open()
    again.opened(CLUSTER)
    # The store is right: it is our own mistake, and no reason to start again.
    assert again.met("a record cannot be read")
    marker = read_marker(store.folder)
    assert marker is not None
    assert (marker.suspect, marker.absolved) == ("", "a record cannot be read")


def test_a_check_that_finds_nothing_out_opens_nothing(store: Store) -> None:
    _suspect(store.folder)
    verifier = store.verifier()
    assert not asyncio.run(verifier.admit())
    (store.folder / DATA).rename(store.folder / "away")
    with pytest.raises(CheckFailed):
        asyncio.run(verifier.check_first())
    assert store.opened == 0
    assert "No such file" in verifier.failure
    (store.folder / "away").rename(store.folder / DATA)
    asyncio.run(verifier.check_first())
    verifier.open()
    assert (store.opened, store.aside, verifier.failure) == (1, [], "")


def test_several_stores_are_set_aside_at_the_same_time(store: Store) -> None:
    for count in range(1, 4):
        store.opened = 0
        os.truncate(store.folder / DATA, 0) if (store.folder / DATA).exists() else (store.folder / DATA).touch()
        store.admit()
        assert len(store.aside) == count


def test_a_store_that_is_behind_is_so_still_where_setting_it_aside_broke_off(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def break_off(*_: object) -> Path:
        raise OSError("the process ends")

    write_marker(store.folder, Marker(CLUSTER, begun=True, ended=(0, 1 << 40)), DISK)
    with monkeypatch.context() as patched:
        patched.setattr("dfslib.namenode.recovery.startup.verifier.quarantine_store", break_off)
        with pytest.raises(OSError, match="ends"):
            store.admit()
    require_set_aside(store, store.admit(), "at the last clean stop")


def test_checks_go_on_behind_one_whose_outcome_could_not_be_noted(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verifier_module, "SMALL_BYTES", 1)
    monkeypatch.setattr(verifier_module, "_PAUSE_S", 0.01)
    verifier = store.admit()
    verifier.opened(CLUSTER)

    def refuse(*_: object) -> None:
        monkeypatch.setattr(verifier_module, "write_marker", write_marker)
        harm_store(store.folder, HARMS["change_names"], 3)
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    monkeypatch.setattr(verifier_module, "write_marker", refuse)
    asyncio.run(asyncio.wait_for(verifier.watch(), DEADLINE_S))
    assert verifier.has_met_damage


def test_a_bit_in_the_level_of_a_first_release_s_store_is_damage_and_no_later_version(tmp_path: Path) -> None:
    make_store(tmp_path, 8, format=FIRST_FORMAT)
    with lmdb.open(str(tmp_path)) as env, env.begin(write=True) as txn:
        txn.put(keys.CLUSTER, encode(ClusterRecord(CLUSTER, 1, FIRST_FORMAT ^ 64)))
    store = Store(tmp_path)
    require_set_aside(store, store.admit(), "no checksum", cluster_id="")
