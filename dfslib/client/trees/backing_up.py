"""`sync --snapshot`: copies one snapshot of a directory, and later only what has changed since.

A run records its snapshot at the destination before it changes anything there, and marks the record complete only when
everything is copied and durable. What the next run compares depends on that record:

    the record                                    paths visited    contents compared
    is complete, and the destination still fits   changed ones     changed files with the same size and time
    names only snapshots that still exist         all              the same
    is missing, or anything else                  all              all files with the same size and time
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import posixpath
import secrets
import stat
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from dfslib.client import remote_paths
from dfslib.client.results import Difference, NewSnapshot, SnapshotInfo
from dfslib.client.snapshots import Snapshots, view_of
from dfslib.client.transfers import TransferOptions
from dfslib.client.trees import backup_state
from dfslib.client.trees.backup_state import Held, State, StateStore
from dfslib.client.trees.carrying import Summary
from dfslib.client.trees.comparing import Reading
from dfslib.client.trees.copier import Mirroring, copy_trees
from dfslib.client.trees.remote_side import RemoteSide
from dfslib.client.trees.scope import EVERYTHING, Base, ChangedPaths, Scope, live_inode
from dfslib.client.trees.selection import Rule, Selection
from dfslib.client.trees.sides import Side, above, is_directory
from dfslib.errors import NoToken
from dfslib.model import SNAPSHOTS, is_in_snapshot

_HELD_MAX: Final = 16
"""The most unfinished runs that the record lists. Each costs the next run a diff."""
_BORROWED_AGE_MAX_S: Final = 86400
"""A backup from an older snapshot of a directory that has changed since would only pretend to be current."""

Comparison = Literal["incremental", "full", "contents"]


class Backup(NamedTuple):
    """The options of a backup, beside those of any sync.

    - `ttl_s`, `keep_s`: the lifetimes of the snapshots at the source and at a destination in DFS.
    - `notify`: called with a remark for the user.
    - `on_snapshot`: called for the new snapshot of the source.
    - `lock_s`: the lock of the snapshot at a destination in DFS, if any.
    """

    rules: Sequence[Rule]
    ttl_s: int
    keep_s: int
    notify: Callable[[str], None]
    on_snapshot: Callable[[NewSnapshot], None]
    lock_s: int | None = None


class Outcome(NamedTuple):
    """The result of a backup. `snapshot` was copied (None in a dry run), and `saved` was left at the destination."""

    summary: Summary
    comparison: Comparison
    snapshot: str | None
    saved: NewSnapshot | None = None


class _View(NamedTuple):
    """A directory as it is in a snapshot."""

    name: str
    held: Held
    tree: RemoteSide


class _Directory:
    """The snapshots of a directory in DFS."""

    def __init__(self, side: RemoteSide, path: str) -> None:
        self._side = side
        self.path: Final = path
        self.requests: Final = Snapshots(side.operations.transport)

    def view(self, snapshot: SnapshotInfo, *, is_own: bool) -> _View | None:
        """Return the directory in a snapshot, or None if that does not contain it."""
        name = f"{snapshot.name}@{snapshot.id}"
        tree = self._side.at(view_of(self.path, name))
        top = tree.status("")
        if top is None or not is_in_snapshot(top.st_ino):
            return None
        return _View(name, Held(snapshot.id, snapshot.created_ns, top.st_ino, is_own, snapshot.revision), tree)

    def find(self, records: Sequence[Held]) -> list[_View]:
        """Return those of the recorded snapshots that still exist and show the same directory."""
        existing = {(one.id, one.created_ns): one for one in self.requests.snapshots(self.path)} if records else {}
        found = []
        for held in records:
            snapshot = existing.get((held.id, held.created_ns))
            if snapshot and (view := self.view(snapshot, is_own=held.is_own)) and view.held.ino == held.ino:
                found.append(view)
        return found

    def create(self, name: str, ttl_s: int, lock_s: int | None = None) -> tuple[NewSnapshot, _View]:
        made = self.requests.create_snapshot(self.path, name, ttl_s=ttl_s, lock_s=lock_s)
        if (view := self.view(made, is_own=True)) is None:
            self.discard(name)
            raise OSError(errno.EEXIST, "cannot read its snapshots: rename the entry .snapshots in it", self.path)
        return made, view

    def require_lockable(self, name: str, lock_s: int) -> None:
        """Raise OSError if this token may not lock, or not for so long. `name` is that of no snapshot yet."""
        with contextlib.suppress(FileNotFoundError):
            self.requests.lock_snapshot(self.path, name, lock_s)

    def discard(self, name: str) -> None:
        """Delete a snapshot. Without an admin token it stays until its lifetime ends."""
        with contextlib.suppress(PermissionError, FileNotFoundError):
            self.requests.delete_snapshot(self.path, name)

    def differences(self, old: _View, new: _View | None) -> list[Difference]:
        """Compare two snapshots, or one with the live tree."""
        if new is not None and new.name == old.name:
            return []
        return self.requests.diff_snapshots(self.path, old.name, None if new is None else new.name)


class _Plan(NamedTuple):
    """How to compare, and why the run is not incremental. Only an incremental run has a `base`."""

    comparison: Comparison
    reason: str = ""
    differences: Sequence[Difference] = ()
    base: _View | None = None
    altered: Sequence[Difference] = ()


def back_up(a: RemoteSide, b: Side, options: TransferOptions, mirroring: Mirroring, backup: Backup) -> Outcome:
    """Make `b` a copy of a new snapshot of the directory `a`, or of the one that a path `DIR/.snapshots/NAME` names.

    A dry run compares with the live directory and changes nothing. Raises OSError, or as `copy_trees`.
    """
    return _Run(a, b, options, mirroring, backup).run()


class _Run:
    def __init__(self, a: RemoteSide, b: Side, options: TransferOptions, mirroring: Mirroring, backup: Backup) -> None:
        self._a, self._b = a, b
        self._options = options
        self._mirroring = mirroring
        self._backup = backup
        self._name = f"sync-{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}-{secrets.token_hex(3)}"
        top = a.status("", follow=True)
        if top is None or not is_directory(top):
            raise NotADirectoryError(errno.ENOTDIR, "only a directory can be copied from a snapshot", a.top)
        self._top_mode = stat.S_IMODE(top.st_mode)
        directory, self._given = _split(a.top) if is_in_snapshot(top.st_ino) else (a.top, "")
        self._source = _Directory(a, directory)
        self._destination = _Directory(b, b.top) if isinstance(b, RemoteSide) else None
        self._store = StateStore(b)
        self._selection_digest = _digest(list(backup.rules))
        self._options_digest = _digest([options.archive, mirroring.delete, _writer(b)])

    def run(self) -> Outcome:
        if self._mirroring.on_change is not None:
            state, new = self._store.read(), self._named() if self._given else None
            plan = self._plan(state, self._source.find(state.held if state else ()), new)
            return Outcome(self._copy(self._a if new is None else new.tree, plan), plan.comparison, None)
        if self._destination is not None and self._backup.lock_s:
            self._destination.require_lockable(self._name, self._backup.lock_s)
        if self._b.status("", follow=True) is None:  # an archive's directory is private until it has its owner
            self._b.make_directory("", stat.S_IRWXU | (0 if self._options.archive else self._top_mode), parents=True)
        with backup_state.locked(self._b):
            return self._run_locked()

    def _run_locked(self) -> Outcome:
        state = self._store.read()
        olds = self._source.find(state.held if state else ())
        new = self._named() if self._given else self._take()
        is_fresh = new.held.is_own
        new = next((old for old in olds if old.name == new.name), new)
        olds_kept = [old for old in olds if old is not new][1 - _HELD_MAX :]
        try:
            plan = self._plan(state, olds, new)
            running = State(
                held=(*(old.held for old in olds_kept), new.held),
                is_known=plan.comparison != "contents" and len(olds) < _HELD_MAX,
                is_complete=False,
                selection=self._selection_digest,
                options=self._options_digest,
                run=self._name,
                saved=state.saved if state else None,
            )
            self._store.write(running)
        except OSError as error:
            if is_fresh and not isinstance(error, ConnectionError):
                self._source.discard(new.name)
            raise
        is_local = self._destination is None and os.name == "posix"
        with _durably(self._b.top) if is_local else contextlib.nullcontext(False) as syncs_files:
            self._options = self._options._replace(syncs_files=syncs_files)
            summary = self._copy(new.tree, plan)
        self._require_undisturbed(running)
        name = new.name.rpartition("@")[0]
        if summary.failed:
            return Outcome(summary, plan.comparison, name)
        saved = self._complete(running, new)
        for old in olds:
            if old is not new and old.held.is_own:
                self._source.discard(old.name)
        return Outcome(summary, plan.comparison, name, saved)

    # The snapshot to copy

    def _take(self) -> _View:
        try:
            made, view = self._source.create(self._name, self._backup.ttl_s)
        except PermissionError as error:
            if isinstance(error.__cause__, NoToken):
                raise
            return self._borrow()
        self._backup.on_snapshot(made)
        return view

    def _borrow(self) -> _View:
        """Choose the newest existing snapshot, for a token that may not create one."""
        source = self._source
        problem = "the directory is in none"
        for snapshot in reversed(source.requests.snapshots(source.path)):
            if (view := source.view(snapshot, is_own=False)) is None:
                continue
            taken = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(snapshot.created_ns / 1e9))
            if time.time() - snapshot.created_ns / 1e9 < _BORROWED_AGE_MAX_S or not source.differences(view, None):
                self._backup.notify(f"the token may not create snapshots; copying {snapshot.name}, taken at {taken}")
                return view
            problem = f"the directory has changed since the newest, of {taken}"
            break
        text = f"the token may not create snapshots, and {problem}: use an --rw token, or have an admin schedule them"
        raise PermissionError(errno.EACCES, text, source.path)

    def _named(self) -> _View:
        top = self._a.status("", follow=True)
        for snapshot in self._source.requests.snapshots(self._source.path):
            if self._given in (snapshot.name, f"{snapshot.name}@{snapshot.id}"):
                view = self._source.view(snapshot, is_own=False)
                if view is not None and top is not None and view.held.ino == top.st_ino:
                    return view
        raise FileNotFoundError(errno.ENOENT, "there is no such snapshot", self._a.top)

    # What to compare

    def _plan(self, state: State | None, olds: list[_View], new: _View | None) -> _Plan:
        plan = self._choose(state, olds, new)
        if plan.reason:
            what = "the contents of all files" if plan.comparison == "contents" else "the whole tree"
            self._backup.notify(f"comparing {what}, because {plan.reason}")
        return plan

    def _choose(self, state: State | None, olds: list[_View], new: _View | None) -> _Plan:
        if state is None and (self._b.status("", follow=True) is None or not self._b.entries("")):
            return _Plan("full")
        if self._mirroring.reading is Reading.ALWAYS:
            return _Plan("contents")
        if state is None:
            return _Plan("contents", "the destination has no record of an earlier sync --snapshot")
        if len(olds) < len(state.held):
            return _Plan("contents", "the source does not have the snapshot of the last run")
        if not state.is_known:
            return _Plan("contents", "the last such comparison did not finish")
        if state.selection != self._selection_digest:
            return _Plan("contents", "--include or --exclude have changed")
        differences = [one for old in olds for one in self._source.differences(old, new)]
        altered = self._altered(state)
        if not state.is_complete:
            reason = "the last run did not finish"
        elif state.options != self._options_digest:
            reason = "the options, the user or the destination's token have changed"
        elif olds[0].held != state.held[0]:
            reason = "files were purged from the source's snapshots"
        elif isinstance(self._b, RemoteSide) and self._b.may_have_lost_files():
            reason = "the destination may have lost data"
        elif altered is None:
            reason = "the destination has changed, or its snapshot has"
        else:
            return _Plan("incremental", "", differences, olds[0], altered)
        return _Plan("full", reason, differences, altered=altered or ())

    def _altered(self, state: State) -> list[Difference] | None:
        """Return what has changed in the destination since the last complete run, or None if that is not known.

        Of a local destination, only the top directory is checked.
        """
        if self._destination is None:
            return [] if state.top == self._top_identity() else None
        saved = self._destination.find([state.saved] if state.saved else [])
        return self._destination.differences(saved[0], None) if saved and saved[0].held == state.saved else None

    def _top_identity(self) -> tuple[int, int] | None:
        top = self._b.status("", follow=True)
        return None if top is None else (top.st_ino, top.st_mtime_ns)

    # Copying

    def _copy(self, tree: RemoteSide, plan: _Plan) -> Summary:
        rules = [Rule(f"/{backup_state.FILE}", False)] * self._store.is_file + list(self._backup.rules)
        whole = self._mirroring._replace(selection=Selection(rules) if rules else None)
        changed = EVERYTHING if plan.comparison == "contents" else ChangedPaths([*plan.differences, *plan.altered])
        # Only a whole walk can tell that --delete would empty the destination.
        if plan.base is None or (whole.delete and not whole.may_empty and not _has_entries(tree, whole.selection)):
            return copy_trees([(tree, self._b)], self._options, whole._replace(scope=Scope(changed)))
        altered = ChangedPaths(plan.altered)
        scope = Scope(changed, Base(plan.base.tree, altered, self._follow_renames(plan.base.tree, tree, plan, altered)))
        lookups = changed.names_by_directory()
        for side in (tree, self._b):
            if isinstance(side, RemoteSide):
                side.expect_lookups(lookups)
        summary = copy_trees([(tree, self._b)], self._options, whole._replace(may_empty=True, scope=scope))
        if self._options.archive and not summary.failed and whole.on_change is None and scope.has_missed_links():
            self._backup.notify("comparing the whole tree, to find the other names of a hard-linked file")
            earlier, summary = summary, copy_trees([(tree, self._b)], self._options, whole)
            summary.deleted += earlier.deleted
            summary.owners_dropped += earlier.owners_dropped
        return summary

    def _follow_renames(self, old: Side, new: Side, plan: _Plan, altered: ChangedPaths) -> dict[str, str]:
        """Rename the directories that were renamed in the source, and return their old paths by their new ones.

        This only saves copying. The walk still visits everything in them.
        """
        mirroring, b = self._mirroring, self._b
        directories = [one for one in plan.differences if one.type == "directory" and one.path]
        removed, added = ([one.path for one in directories if one.change == word] for word in ("removed", "added"))
        if not (mirroring.delete and removed and added) or self._backup.rules or mirroring.on_change is not None:
            return {}
        old_paths = {live_inode(found): path for path in removed if (found := old.status(path))}
        renamed = {}
        for path in added:
            found = new.status(path)
            old_path = old_paths.get(live_inode(found)) if found else None
            if old_path is None or altered.is_replaced(old_path):
                continue
            needed = (*reversed(list(above(old_path))), old_path, *reversed(list(above(path))))
            if all(is_directory(b.status(one)) for one in needed) and b.status(path) is None:
                try:
                    b.rename(old_path, path)
                    renamed[path] = old_path
                except OSError as error:  # a read-only directory, or another disk or project: copy it instead
                    if error.errno not in (errno.EACCES, errno.EPERM, errno.EXDEV):
                        raise
        return renamed

    # Finishing

    def _require_undisturbed(self, running: State) -> None:
        """Raise OSError, and void the record, if a sync on another machine has written to the destination too."""
        found = self._store.read()
        if found is None or found.run != running.run:
            self._store.write(replace(running, is_known=False, run=f"{running.run}-void"))
            raise OSError(errno.EBUSY, "another sync has written to it meanwhile: run this one again", self._b.top)

    def _complete(self, running: State, new: _View) -> NewSnapshot | None:
        """Record the finished run, and return the snapshot that it has left at a destination in DFS."""
        done = replace(running, held=(new.held,), is_known=True, is_complete=True)
        if self._destination is None:
            self._store.write(replace(done, top=self._top_identity()))
            return None
        made, saved = self._destination.create(self._name, self._backup.keep_s, self._backup.lock_s)
        self._store.write(replace(done, saved=saved.held))
        return made


def _split(path: str) -> tuple[str, str]:
    """Split `DIR/.snapshots/NAME` into DIR and NAME. Raises OSError for any other path."""
    parent, name = posixpath.split(remote_paths.plain(path))
    directory, marker = posixpath.split(parent)
    if os.fsencode(marker) != SNAPSHOTS:
        raise OSError(errno.EINVAL, "to copy an existing snapshot of DIR, write DIR/.snapshots/NAME", path)
    return directory, name


def _has_entries(tree: RemoteSide, selection: Selection | None) -> bool:
    """Whether the top directory has an entry that the selection takes."""
    entries = tree.operations.entries(tree.top)
    return any(selection is None or selection.takes(one.name, is_directory=bool(one.is_dir)) for one in entries)


def _writer(destination: Side) -> int | str:
    """Return the user or token that writes the copy. It decides which owners and attributes are kept."""
    if not isinstance(destination, RemoteSide):
        return getattr(os, "geteuid", int)()
    destination.status("")  # a request renews a token that is no longer accepted
    return destination.operations.transport.token()


def _digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:16]


@contextlib.contextmanager
def _durably(top: str) -> Iterator[bool]:
    """Make the block's writes to a local directory durable. No later run would notice that a crash had emptied them.

    Yields whether the block must sync each file itself, because syncfs(2) would hide a write error on this disk.
    """
    from dfslib.runtime.system import DISK  # imported on demand: it needs POSIX

    descriptor = os.open(top, os.O_RDONLY)  # first: syncfs(2) reports only the errors since then
    try:
        yield not DISK.reports_filesystem_errors(descriptor)
        DISK.sync_filesystem(descriptor)
    finally:
        os.close(descriptor)
