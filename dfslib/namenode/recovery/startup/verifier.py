"""Verifies the store before and while it is open, and quarantines it if it is damaged.

    a small store            is checked completely, then opened
    a large store            is opened after a quick check; the full check runs in the background
    after a sign of damage   the full check comes first, whatever the size
    a group's new leader     was checked as a follower, so it is opened and checked in the background
    a damaged store          is moved to `damaged-*`, leaving an empty folder of a known cluster
    a newer format           is refused, and its folder is left unchanged

An open store is checked periodically. Damage that is found while serving makes the next start check first.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.migrations.format_7_log import read_recent
from dfslib.namenode.replication.archive.stretches import from_local, write_archived
from dfslib.namenode.replication.log.local import FOLDER as LOG
from dfslib.namenode.replication.log.local import read_log
from dfslib.namenode.store.checker import Checker, CheckFailed
from dfslib.namenode.store.checkpoint_format import Damaged, FileName, Header, parse_name, read_header
from dfslib.namenode.store.environment import DATA, LOCKS
from dfslib.namenode.store.marker import NO_COMMIT, Marker, Quarantined, read_marker, write_marker
from dfslib.namenode.store.quarantine import PREFIX, quarantine_store
from dfslib.namenode.store.replay import convert_stretch
from dfslib.namenode.store.store_check import Verdict, check_store
from dfslib.runtime.disk import NO_SPACE
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports

log = logging.getLogger("dfs.store")

COPIES: Final = "copies"
"""The subfolder for the archive files that are shipped to datanodes."""
SMALL_BYTES: Final = 32 << 20
"""A store up to this size is checked completely at every start. That is about 60,000 files, and takes a second."""
_STARTS_MAX: Final = 3
"""After this many starts without a completed check, the check comes first: damage may be killing the process."""
_PAUSE_S: Final = 60.0
_PAUSE_FACTOR: Final = 100
"""Checks are a minute apart, or this many times their duration, so that they use at most 1% of a core."""
_NEW_STORE_BYTES: Final = 64 << 10
"""The size of a newly created LMDB file: two pages of any page size."""
_SAVE_EVERY_NS: Final = 3600 * 10**9


class Remnant(NamedTuple):
    """A folder whose store is missing or quarantined. It must be restored, and must not begin a new cluster.

    `cluster_id` is empty if unknown. `reason` is for the operator.
    """

    cluster_id: str
    reason: str


class Written(NamedTuple):
    """A checkpoint's header, and the number of files in its tree."""

    header: Header
    files: int


class Verifier:
    def __init__(
        self,
        folder: Path,
        checker: Checker,
        crash: str,
        open_store: Callable[[], None],
        ports: Ports,
        *,
        has_others: bool = False,
    ) -> None:
        """Verify the store in `folder`. `open_store` is called to open or create it.

        `crash` says what killed the previous process, if anything. `has_others` is true in a group of namenodes.
        """
        self._has_others = has_others
        self._folder = folder
        self._checker = checker
        self._open_store = open_store
        self._wall_ns = ports.clock.wall_ns
        self._monotonic = ports.clock.monotonic_s
        self._disk = ports.disk
        self._crash = crash
        self._marker = Marker()
        self._is_saved = True
        """Whether the marker on disk equals `_marker`."""
        self._lock = ports.executor.lock()
        """Guards `_marker` and `_damage`, because several threads read the store."""
        self._damage = ""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._again = asyncio.Event()
        """Set to check the open store at once."""
        self._damaged = asyncio.Event()
        self._is_open = asyncio.Event()
        self._is_watched = False
        self._saved_ns = 0
        self._faults: tuple[str, ...] = ()
        self.remnant: Remnant | None = None
        """Set if the folder has had a store and has none now."""
        self._checks = 0
        """The number of full checks that are running."""
        self._first_check: asyncio.Timeout | None = None
        """Cancels the first background check while it is running."""
        self._checkpoint_ended = asyncio.Event()
        self.keys_read = 0
        """The progress of the running check."""
        self.failure = ""
        """Why the last check could not be completed."""

    @property
    def detail(self) -> str:
        """Why the store is being checked or cannot be checked, for the operator. Empty otherwise."""
        if self._marker.suspect and not self._damage:
            return f"{self.keys_read} keys checked so far; reason for the check: {self._marker.suspect}"
        return f"the last check could not be completed: {self.failure}" if self.failure else ""

    @property
    def is_checking(self) -> bool:
        return self._checks > 0

    @property
    def marker(self) -> Marker:
        return self._marker

    async def admit(self) -> bool:
        """Check and open the store, or return False if it needs `check_first`.

        Raises OSError, CheckFailed, or Unavailable for a newer format.
        """
        marker = read_marker(self._folder)
        self._marker = self._guess_marker() if marker is None else marker
        size = self._size()
        if not self._marker.begun:
            self._clear_first_start(size)
        elif not size:
            self._quarantine(self._marker.suspect or f"{DATA} is {'missing' if size is None else 'empty'}")
        elif self._has_others:
            # It was checked when this process became a follower (group/replica.py). The whole group is waiting now, so
            # the next check runs in the background.
            self._save(suspect="", absolved=self._marker.suspect, starts=self._marker.starts + 1)
        else:
            reason = self._marker.suspect or self._crash
            if not reason and self._marker.starts >= _STARTS_MAX:
                reason = f"it was opened {self._marker.starts} times, without a completed check"
            if reason:
                with contextlib.suppress(CheckFailed):  # `check_first` reports this and is retried
                    (await self._checker.check(whole=False, in_turn=False)).require_known_format()
                self._save(suspect=reason)
            else:
                await self._admit_ordinary(size)
        if self._marker.suspect:
            return False
        self._open_store()
        return True

    async def _admit_ordinary(self, size: int) -> None:
        if size <= SMALL_BYTES:
            verdict = check_store(self._folder, self._disk, at_rest=True)
        else:
            verdict = await self._checker.check(whole=False, in_turn=False)
        verdict.require_known_format()
        if size <= SMALL_BYTES or self._fault(verdict):
            self._judge(verdict)
        else:
            self._save(absolved="", starts=self._marker.starts + 1)

    async def check_first(self) -> None:
        """Check the whole closed store, and quarantine it if it is damaged. Call `open` next.

        Raises CheckFailed or OSError, after which it may be retried, or Unavailable for a newer format.
        """
        log.warning(event("the metadata is checked before it is served", reason=self._marker.suspect))
        verdict = await self._check(at_rest=True, in_turn=False)
        verdict.require_known_format()
        self._judge(verdict)

    def open(self) -> None:
        """Open or create the store. Raises OSError or DfsError, and must not be retried."""
        self._open_store()

    def opened(self, cluster_id: str) -> None:
        """Record that the folder belongs to this cluster and may hold acknowledged changes. Raises OSError."""
        aside = self._marker.set_aside
        replaced = replace(aside, replaced=True) if aside else None
        self._save(begun=True, cluster_id=cluster_id, set_aside=replaced, ended=NO_COMMIT)
        self.remnant = None
        self._is_open.set()

    def closing(self, epoch: int, number: int) -> None:
        """Record the last commit at a clean stop, so that a rollback shows even if the log is lost too."""
        try:
            self._save(ended=(epoch, number))
        except OSError as error:
            log.warning(event("cannot record the last commit", reason=error))

    def met(self, reason: str) -> bool:
        """Report damage in the open store, from any thread. Return whether the store is still served.

        Normally the namenode restarts and checks the store. It keeps serving if such a check has just found nothing.
        """
        with self._lock:
            if self._damage:
                return False
            if self._has_others and not self._is_watched:
                # A follower's check may be months old, even for this very record, and no other check runs before the
                # store is open. So the member restarts and checks first; another one leads meanwhile.
                self._marker = replace(self._marker, absolved="")
            if self._marker.absolved:  # the last such check found nothing: avoid a restart loop
                log.error(event("metadata cannot be read", reason=reason, action="checking the store again"))
                waiting = self._again
            else:
                log.critical(event("metadata is damaged", reason=reason, action="restarting"))
                self._damage = reason
                waiting = self._damaged
        if waiting is self._damaged:
            try:
                self._save(suspect=reason)
            except OSError as error:  # the caller may be the commit thread, which must go on
                log.warning(event("cannot record the damage", reason=error, action="restarting anyway"))
        if self._loop is not None:
            self._loop.call_soon_threadsafe(waiting.set)
        return waiting is self._again

    @property
    def has_met_damage(self) -> bool:
        """Whether damage was found in the open store, so that this process must stop using it."""
        return bool(self._damage)

    async def damaged(self) -> str:
        """Wait until the open store is known to be damaged, and return the reason."""
        self._loop = asyncio.get_running_loop()
        if not self._damage:
            await self._damaged.wait()
        return self._damage

    async def watch(self) -> None:
        """Check the open store periodically, until it is found to be damaged."""
        await self._is_open.wait()
        self._is_watched = True
        began_s = self._monotonic()
        if self._marker.starts:
            await self._check_or_give_way()
        while not self._damage:
            pause_s = max(_PAUSE_S, _PAUSE_FACTOR * (self._monotonic() - began_s))
            try:
                async with asyncio.timeout(pause_s):
                    await self._again.wait()
            except TimeoutError:
                pass
            self._again.clear()
            began_s = self._monotonic()
            await self._check_open()

    async def _check_or_give_way(self) -> None:
        """Run the first background check of the store, but abandon it if a checkpoint starts.

        A checkpoint follows each start within seconds and checks everything too. With millions of files, both would
        read the same data for minutes.
        """
        try:
            async with asyncio.timeout(None) as self._first_check:
                await self._check_open()
        except TimeoutError:
            await self._checkpoint_ended.wait()
            if self._marker.starts:  # the checkpoint did not complete its check
                self._again.set()
        finally:
            self._first_check = None

    async def _check_open(self) -> None:
        try:
            self.checked(await self._check(at_rest=False, in_turn=True))
        except (CheckFailed, OSError) as error:
            log.warning(event("the metadata could not be checked", reason=error, action="trying again"))

    async def write_checkpoint(self, about: Header, path: Path) -> Header:
        """Write a checkpoint of the open store to `path`, and return its header. Raises CheckFailed or OSError."""
        return (await self.write_counted(about, path)).header

    async def write_counted(self, about: Header, path: Path) -> Written:
        """Write a checkpoint of the open store, checking every key on the way. Raises CheckFailed or OSError."""
        if self._first_check is not None:
            self._first_check.reschedule(0)
            self._first_check = None
            self._checkpoint_ended.clear()
        try:
            verdict = await self._check(at_rest=False, in_turn=True, checkpoint=(about, path))
            self.checked(verdict)
        finally:
            self._checkpoint_ended.set()
        if verdict.header is None:
            raise CheckFailed(f"the metadata is damaged: {verdict.damage}")
        return Written(verdict.header, verdict.files)

    def checked(self, verdict: Verdict) -> None:
        """Handle the result of a check of the open store."""
        if verdict.damage:
            with self._lock:
                self._marker = replace(self._marker, absolved="")
            self.met(verdict.damage)
            return
        self._log_faults(verdict)
        now_ns = self._wall_ns()
        if self._marker.starts or abs(now_ns - self._saved_ns) > _SAVE_EVERY_NS:
            self._saved_ns = now_ns
            self._save(checked_ns=now_ns, starts=0)
        else:
            self._marker = replace(self._marker, checked_ns=now_ns)

    def aside(self, target: Path) -> dict[FileName, Path]:
        """Return the archive files of quarantined stores, and their logs as segments written to `target`.

        Blocks. Raises OSError.
        """
        found: dict[FileName, Path] = {}
        for folder in sorted(self._folder.glob(f"{PREFIX}*")):
            for path in (folder / COPIES).iterdir() if (folder / COPIES).is_dir() else ():
                if (name := parse_name(path.name)) is not None:
                    found[name] = path
            stretches = [*map(convert_stretch, read_recent(folder)), *read_log(folder).stretches]
            found |= write_archived((part for stretch in stretches for part in from_local(stretch)), target)
        return found

    async def _check(self, *, at_rest: bool, in_turn: bool, checkpoint: tuple[Header, Path] | None = None) -> Verdict:
        self._checks += 1
        self.keys_read = 0
        try:
            verdict = await self._checker.check(
                self._note_progress, at_rest=at_rest, in_turn=in_turn, checkpoint=checkpoint
            )
        except CheckFailed as error:
            self.failure = str(error)
            raise
        finally:
            self._checks -= 1
        self.failure = ""
        return verdict

    def _note_progress(self, keys: int) -> None:
        self.keys_read = keys

    def _judge(self, verdict: Verdict) -> None:
        """Act on a check of the closed store: quarantine it if it failed, or record that it may be opened."""
        if reason := self._fault(verdict):
            self._quarantine(reason)
        else:
            self._log_faults(verdict)
            self._saved_ns = self._wall_ns()
            absolved = self._marker.suspect
            self._save(suspect="", absolved=absolved, starts=0, checked_ns=self._saved_ns)
            if absolved:
                log.warning(event("the metadata passed its check", keys=verdict.keys, suspected=absolved))

    def _misplaced(self, verdict: Verdict) -> str:
        """Return why the store does not belong in this folder, or ""."""
        known = self._marker.cluster_id
        if not known or verdict.cluster_id == known:
            return ""
        if verdict.cluster_id:
            return (
                f"it is the metadata of cluster {verdict.cluster_id}, but this folder belongs to cluster {known}: to "
                "run "
                f"that cluster, start a namenode with its {DATA}, and its {LOG}/ if there is one, in an empty folder"
            )
        return f"it has no cluster record, but this folder belongs to cluster {known}"

    def _fault(self, verdict: Verdict) -> str:
        """Return why the store must not be opened, or ""."""
        if verdict.damage and not verdict.cluster_id:
            return verdict.damage
        return self._misplaced(verdict) or verdict.damage or self._behind(verdict)

    def _behind(self, verdict: Verdict) -> str:
        """Return a message if the store ends before the commit recorded at the last clean stop, or else ""."""
        kept = self._marker.ended
        if verdict.epoch is None or kept <= (verdict.epoch, verdict.number):
            return ""
        return f"it ends with commit {verdict.number}, but had reached commit {kept[1]} at the last clean stop"

    def _quarantine(self, reason: str) -> None:
        """Quarantine the store, and record that the folder must be restored."""
        now_ns = self._wall_ns()
        cluster_id = self._marker.cluster_id or self._cluster_of_copies()
        aside = quarantine_store(self._folder, reason, now_ns, self._disk, (COPIES,))
        self._save(
            begun=True,
            cluster_id=cluster_id,
            suspect="",
            absolved="",
            starts=0,
            set_aside=Quarantined(reason, now_ns, aside.name),
            ended=NO_COMMIT,
        )
        self.remnant = Remnant(cluster_id, reason)
        log.critical(event("metadata quarantined", reason=reason, path=aside, action="restoring it from the archive"))

    def _guess_marker(self) -> Marker:
        """Return the initial state for `store.json`, in a new folder or one from a release that did not write it."""
        return Marker(begun=True) if self._size() or self._cluster_of_copies() else Marker()

    def _cluster_of_copies(self) -> str:
        """Return the cluster ID in the local archive files, or "" if there are none."""
        try:
            for path in sorted((self._folder / COPIES).iterdir()):
                if parse_name(path.name) is not None:
                    with path.open("rb") as file:
                        return read_header(file).cluster_id
        except (FileNotFoundError, Damaged):
            pass
        return ""

    def _clear_first_start(self, size: int | None) -> None:
        """Prepare a folder that has never served metadata, removing a damaged file from an interrupted first start."""
        self._save()
        if size is None:
            return
        verdict = check_store(self._folder, self._disk, at_rest=True)
        if not verdict.damage:
            return
        if size > _NEW_STORE_BYTES:  # too large for that: it was copied here
            self._quarantine(verdict.damage)
            return
        log.warning(event("a first start was interrupted", found=verdict.damage, action="starting over"))
        self._remove()

    def _remove(self) -> None:
        for name in (LOCKS, DATA):
            (self._folder / name).unlink(missing_ok=True)
        self._disk.sync_directory(self._folder)

    def _size(self) -> int | None:
        try:
            return (self._folder / DATA).stat().st_size
        except FileNotFoundError:
            return None

    def _log_faults(self, verdict: Verdict) -> None:
        faults, self._faults = self._faults, verdict.faults
        for fault in verdict.faults if faults != verdict.faults else ():
            log.error(event("metadata violates an invariant", fault=fault, action="dfs fsck lists all violations"))

    def _save(self, **changes: object) -> None:
        with self._lock:
            changed = replace(self._marker, **changes)
            if changed != self._marker or not changed.begun or not self._is_saved:
                self._write(changed)
            self._marker = changed

    def _write(self, marker: Marker) -> None:
        """Write `store.json`. The caller holds the lock. A full disk is tolerated if an older version exists."""
        try:
            write_marker(self._folder, marker, self._disk)
        except OSError as error:
            if error.errno not in NO_SPACE or not self._marker.begun:
                raise
            if self._is_saved:
                log.warning(event("cannot record the state of the store", reason=error, action="continuing"))
            self._is_saved = False
        else:
            self._is_saved = True
