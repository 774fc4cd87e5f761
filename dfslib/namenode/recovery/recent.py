"""The commits that no datanode has yet, in files beside the store: for a store that turns out to be damaged.

A commit is appended when it is durable in the store, before anybody is told of it, and without a sync. Where a datanode
follows them, the files are synced before the local log is written over, so that log has what a power cut takes from
them. They are given up as soon as a datanode has the commits. They are read where a store was set aside, as journals
that go on from the copies.

    file            frames (wire/frames.py) of msgpack; the first one is an `_About`, the others are commits in order
    recent.copied   beside their folder: one frame with the epoch and the number of the last commit that a datanode has
"""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from dfslib.namenode.metadata.history import History, Run
from dfslib.namenode.metadata.lineage import RUNS, decode_runs
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.store.checkpoint_format import (
    RUNS_KEPT,
    Commit,
    FileName,
    Header,
    lineage_in,
    name_of,
    run_begun_in,
    write_journal,
)
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.wire.frames import frame, read_frames
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.versions import VersionNumber

log = logging.getLogger("dfs.checkpoint")

FOLDER: Final = "recent"
BYTES_MAX: Final = 256 << 20
"""Of all files together, where no datanode takes what they have."""
_NAME: Final = re.compile(r"(\d{6})-(\d{20})", re.ASCII)


class _About(msgspec.Struct, frozen=True, array_like=True):
    cluster_id: str
    epoch: int
    format: VersionNumber
    runs: tuple[Run, ...]


class _File(NamedTuple):
    """`last`: its last commit's number."""

    path: Path
    epoch: int
    last: int
    size: int


class Written(NamedTuple):
    """The first `size` bytes of a file."""

    path: Path
    size: int


class Followed(NamedTuple):
    """What was there when somebody began to follow: files in their order, and the store's `epoch` and `last` commit."""

    files: list[Written]
    epoch: int
    last: int


class Mirror(Protocol):
    """Has the same files made elsewhere: it is told what becomes of them, in whatever thread does it, and in its
    order."""

    def appended(self, name: str, record: bytes, commit: Commit | None) -> None:
        """`commit` is what the record holds; None for the first one of a file."""
        ...

    def given_up(self, names: list[str]) -> None:
        """These files are left."""
        ...

    def missed(self) -> None:
        """The files lead on from no copy any more: a commit is not in them, or another epoch has begun."""
        ...


class Recent:
    """For the thread that commits and the one that ships, at the same time."""

    def __init__(self, folder: Path, disk: Disk, executor: Executor) -> None:
        """`folder` is this object's own."""
        self._folder = folder
        self._disk = disk
        self._lock = executor.lock()
        self._about: _About | None = None
        self._file: int | None = None
        """Descriptor of the file that is appended to."""
        self._path = folder
        self._last = 0
        self._size = 0
        self._done: list[_File] = []
        self._unsynced: set[Path] = set()
        """Files, and the directories that lead to new ones."""
        self._missed: int | None = None
        """The first commit that could not be appended: none is until a datanode has it."""
        self._mirror: Mirror | None = None
        self._copied = (0, 0)
        """The epoch and the number of the last commit that a datanode is known to have, with all before it."""
        self._noted = (0, 0)
        """The same, as far as the next process would know."""
        self._gap_behind: tuple[int, int] | None = None
        """What was copied when a gap was found: nothing but a later copy closes it."""
        self._copied_path = folder.with_suffix(".copied")

    def begin(self, cluster_id: str, epoch: int, format: VersionNumber, history: History) -> bool:
        """The store is open, and this its history. What an earlier process has left stays; whether there is any. Raises
        OSError."""
        there = self._folder.iterdir() if self._folder.is_dir() else ()
        copied = _read_copied(self._copied_path)
        with self._lock:
            self._end_file()
            if self._mirror is not None:
                self._mirror.missed()
            self._copied = copied if copied <= (epoch, history.head.number) else (0, 0)  # of another store
            self._noted = self._copied
            self._gap_behind = None
            found = sorted((path for path in there if _NAME.fullmatch(path.name)), key=_named)
            starts = [_named(path) for path in found]
            ends = [start - 1 for _, start in starts[1:]] + [history.head.number]
            self._done = [
                _File(path, of_epoch, end, path.stat().st_size)
                for path, (of_epoch, _), end in zip(found, starts, ends, strict=False)
            ]
            self._unsynced = {*found, self._folder, self._folder.parent}
            self._about = _About(cluster_id, epoch, format, history.runs[-RUNS_KEPT:])
            self._last = history.head.number
            return bool(self._done)

    @property
    def has_begun(self) -> bool:
        """Whether `append` does anything."""
        return self._about is not None

    def make_good(self, logged: Sequence[Commit]) -> None:
        """Behind `begin`, of the store's last commits, in order: append those that a power cut has taken, or that a
        process was killed within. No datanode could follow behind that gap. Raises OSError."""
        with self._lock:
            if not logged or self._about is None or self._file is not None:
                return
            epoch, first = self._about.epoch, logged[0][0]
            files = [file for file in self._done if file.epoch == epoch and file.last >= first]
            before = max(self._copied, (epoch, first - 1))[1]
            reached = _reach(before, _stretches([Written(file.path, file.size) for file in files], epoch))
            for file in files:
                if _named(file.path)[1] > reached:
                    self._done.remove(file)
                    file.path.unlink()
            for commit in logged:
                if commit[0] > reached and self._missed is None:
                    self._keep(self._about, commit)
            self._end_file()

    def sync(self) -> None:
        """Make what was appended outlive a power cut. A failure is logged: `has_gap` finds what is lost by it."""
        with self._lock:
            paths, self._unsynced = sorted(self._unsynced, reverse=True), set()
        for path in paths:
            try:
                self._sync(path)
            except FileNotFoundError:
                continue  # it is copied by now
            except OSError as error:
                log.warning(event("commits beside the store are not synced", path=path, reason=error))

    def _sync(self, path: Path) -> None:
        """A file or a directory."""
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._disk.sync_file(fd)
        finally:
            os.close(fd)

    def follow(self, mirror: Mirror) -> Followed | None:
        """Tell `mirror` alone from now on. Files that a datanode has may be gone when they are read. None while
        commits are not appended: nobody is told then."""
        with self._lock:
            self._mirror = None
            if self._missed is not None or self._about is None:
                return None
            self._mirror = mirror
            return self._followed(self._about)

    def _followed(self, about: _About) -> Followed:
        written = [Written(file.path, file.size) for file in self._done]
        if self._file is not None:
            written.append(Written(self._path, self._size))
        return Followed(written, about.epoch, self._last)

    def begins_with_gap(self) -> bool:
        """Whether no datanode can follow before it has a new checkpoint, as after a migration, whose commit precedes
        `begin`. Call it after `make_good`. Raises OSError."""
        with self._lock:
            assert self._about is not None
            followed = self._followed(self._about)
        return self.has_gap(followed)

    def has_gap(self, followed: Followed) -> bool:
        """Whether commits are neither copied nor in these files, so that no restore would reach later ones: a process
        has ended within one that no log has, or an epoch has begun without them. For a thread. Raises OSError."""
        if self._gap_behind == self._copied:
            return True
        stretches = _stretches(followed.files, followed.epoch)
        epoch, copied = self._copied  # afterwards: a file may have been given up meanwhile
        if _reach(copied if epoch == followed.epoch else -1, stretches) >= followed.last:
            return False
        self._gap_behind = epoch, copied
        return True

    def unfollow(self) -> None:
        """Tell nobody."""
        with self._lock:
            self._mirror = None

    def append(self, commit: Commit) -> None:
        """Nothing happens before `begin`. A failure is logged, and made up for as soon as a datanode has the commit."""
        with self._lock:
            if self._about is None:
                return
            if self._missed is None:
                self._keep(self._about, commit)
            self._last = commit[0]
            if (runs := _runs(self._about.runs, [commit])) is not self._about.runs:
                self._about = replace(self._about, runs=runs)

    def end_file(self) -> None:
        """The next commit goes into another file."""
        with self._lock:
            self._end_file()

    def forget(self, epoch: int, last: int) -> None:
        """A datanode has all commits up to this one: files that have no later one are given up. Raises OSError."""
        try:
            if (epoch, last) > self._noted:  # first: without it the next process takes the missing files for a gap
                self._disk.replace_file(self._copied_path, frame(msgspec.msgpack.encode((epoch, last))))
                self._noted = epoch, last
        finally:  # a full disk needs their room
            self._give_up(epoch, last)

    def _give_up(self, epoch: int, last: int) -> None:
        with self._lock:
            self._copied = max(self._copied, (epoch, last))
            gone = [file for file in self._done if (file.epoch, file.last) <= (epoch, last)]
            self._done = [file for file in self._done if file not in gone]
            self._unsynced -= {file.path for file in gone}
            if self._missed is not None and self._missed <= last:
                self._end_file()
                self._missed = None
            if gone and self._mirror is not None:
                kept = [file.path for file in self._done] + ([] if self._file is None else [self._path])
                self._mirror.given_up([path.name for path in kept])
        for file in gone:
            file.path.unlink(missing_ok=True)

    def close(self) -> None:
        with self._lock:
            self._about = None
            self._end_file()

    def _keep(self, about: _About, commit: Commit) -> None:
        try:
            if self._size + sum(file.size for file in self._done) > BYTES_MAX:
                raise OSError(f"there are more than {BYTES_MAX >> 20} MiB of them")
            if self._file is None:
                self._open(about, commit[0])
            self._write(commit)
        except OSError as error:
            self._missed = commit[0]
            if self._mirror is not None:
                self._mirror.missed()
            log.warning(event("commits are not kept beside the store", reason=error, until="a datanode has them"))

    def _open(self, about: _About, first: int) -> None:
        self._folder.mkdir(exist_ok=True)
        self._path = self._folder / f"{about.epoch:06}-{first:020}"
        self._file = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        self._size = 0
        self._unsynced |= {self._folder, self._folder.parent}
        self._write(about)

    def _write(self, what: _About | Commit) -> None:
        payload = msgspec.msgpack.encode(what)
        data = frame(payload)
        assert self._file is not None
        self._size += len(data)
        self._unsynced.add(self._path)
        while data:
            data = data[os.write(self._file, data) :]
        if self._mirror is not None:
            self._mirror.appended(self._path.name, payload, None if isinstance(what, _About) else what)

    def _end_file(self) -> None:
        if self._file is None or self._about is None:
            return
        os.close(self._file)
        self._file = None
        self._done.append(_File(self._path, self._about.epoch, self._last, self._size))
        self._size = 0


def _named(path: Path) -> tuple[int, int]:
    """The epoch and the first commit of a file."""
    match = _NAME.fullmatch(path.name)
    assert match is not None
    return int(match[1]), int(match[2])


def _stretches(files: Sequence[Written], epoch: int) -> list[tuple[int, int]]:
    """The first and the last commit of those files of an epoch that a restore would take. One that needs no copy before
    it begins with 0. Raises OSError."""
    found: list[tuple[int, int]] = []
    for file in files:
        with suppress(FileNotFoundError):  # it is copied by now
            about, commits = _read(file)
            if about is not None and about.epoch == epoch and commits and not _is_half_filled(commits):
                found.append((0 if begins_empty(commits[0]) else commits[0][0], commits[-1][0]))
    return found


def _reach(reached: int, stretches: Sequence[tuple[int, int]]) -> int:
    """The last commit to which they lead from this one without a gap."""
    for first, last in stretches:
        if first <= reached + 1:
            reached = max(reached, last)
    return reached


def _read_copied(path: Path) -> tuple[int, int]:
    """(0, 0) where it is missing or torn. Raises OSError."""
    payload = next(read_written(_whole(path)), None) if path.exists() else None
    return msgspec.msgpack.decode(payload, type=tuple[int, int]) if payload else (0, 0)


def last_kept(recent: Path, cluster_id: str) -> tuple[int, int]:
    """The epoch and the number of the last commit of a cluster that is kept in a folder; (0, 0) where none is. Raises
    OSError."""
    found = (0, 0)
    for path in recent.iterdir() if recent.is_dir() else ():
        about, commits = _read(_whole(path))
        if about is not None and about.cluster_id == cluster_id and commits:
            found = max(found, (about.epoch, commits[-1][0]))
    return found


def as_journals(recent: Path, target: Path) -> dict[FileName, Path]:
    """Write what was kept in a folder as files of metadata to `target`; those. What cannot be read is as good as not
    there. Raises OSError."""
    made: dict[FileName, Path] = {}
    before: tuple[int, bytes] = (-1, b"")
    if not recent.is_dir():
        return made
    for path in sorted(recent.iterdir()):
        about, commits = _read(_whole(path))
        if about is None or not commits or _is_half_filled(commits):
            continue
        header, run = _header(about, commits), run_begun_in(commits[0])
        if run is not None:
            before = header.first - 1, run.before
        _make(target, replace(header, before=before[1] if before[0] == header.first - 1 else b""), commits, made)
        if begins_empty(commits[0]):
            empty = Header("checkpoint", about.cluster_id, about.epoch, 0, header.first - 1, 0, about.format)
            _make(target, empty, [], made)
        before = header.last, header.head.chain if header.head is not None else b""
    return made


def header_of(first_records: Iterator[bytes]) -> Header | None:
    """What the first records of a file lead to; None where they are no commits. Raises InputOutput."""
    try:
        about, commits = _decode(first_records)
        return _header(about, commits) if commits else None
    except UNDECODABLE:
        return None


def _header(about: _About, commits: list[Commit]) -> Header:
    """Of a journal of them."""
    head = lineage_in(commits[-1])
    return Header(
        "journal",
        about.cluster_id,
        about.epoch,
        commits[0][0],
        commits[-1][0],
        head.time_ns if head is not None else 0,
        _format(about.format, commits),
        head=head,
        runs=_runs(about.runs, commits),
    )


def begins_empty(commit: Commit) -> bool:
    """Whether all that a store has after this commit and later ones was written by them: it is a new cluster's first
    one, or that which marks a store to be cleared and restored."""
    return commit[0] == 1 or _begins_restore(commit)


def _begins_restore(commit: Commit) -> bool:
    mark = _last([commit], keys.RESTORING)
    return mark is not None and not records.decode_restoring(mark).set_aside


def _is_half_filled(commits: list[Commit]) -> bool:
    """Whether they begin to restore a store, and end before it is whole, as where a datanode was sent a part of them.
    That is of a later epoch than all copies that are complete."""
    is_whole = any((keys.RESTORING, None) in changes for _, changes in commits)
    return _begins_restore(commits[0]) and not is_whole


def _make(target: Path, header: Header, commits: list[Commit], made: dict[FileName, Path]) -> None:
    name = name_of(header)
    made[name] = target / str(name)
    with made[name].open("wb") as file:
        write_journal(file, header, commits)


def _whole(path: Path) -> Written:
    return Written(path, path.stat().st_size)


def _read(file: Written) -> tuple[_About | None, list[Commit]]:
    try:
        return _decode(read_written(file))
    except UNDECODABLE as error:
        log.warning(event("commits beside the store cannot be read", path=file.path, reason=error))
        return None, []


def _decode(payloads: Iterator[bytes]) -> tuple[_About, list[Commit]]:
    """Commits one after the other, as far as none is missing. Raises one of UNDECODABLE."""
    about = msgspec.msgpack.decode(next(payloads, b""), type=_About)
    commits: list[Commit] = []
    for payload in payloads:
        commit = msgspec.msgpack.decode(payload, type=Commit)
        if commits and commit[0] != commits[-1][0] + 1:
            break
        commits.append(commit)
    return about, commits


def commit_in(record: bytes) -> Commit | None:
    """None for the first record of a file, and for what cannot be read."""
    try:
        return msgspec.msgpack.decode(record, type=Commit)
    except UNDECODABLE:
        return None


def read_written(written: Written) -> Iterator[bytes]:
    """The records. Raises OSError."""
    with written.path.open("rb") as file:
        payloads = read_frames(file, BYTES_MAX)
        while file.tell() < written.size and (payload := next(payloads, None)) is not None:
            yield payload


def _runs(runs: tuple[Run, ...], commits: list[Commit]) -> tuple[Run, ...]:
    data = _last(commits, RUNS)
    return runs if data is None else decode_runs(data)[-RUNS_KEPT:]


def _format(format: VersionNumber, commits: list[Commit]) -> VersionNumber:
    """Return the format of the store after the last of the commits."""
    data = _last(commits, keys.CLUSTER)
    return format if data is None else records.decode_cluster(data).format


def _last(commits: list[Commit], wanted: bytes) -> bytes | None:
    """What the commits have put there last, if they have."""
    for _, changes in reversed(commits):
        if (value := dict(changes).get(wanted)) is not None:
            return value
    return None
