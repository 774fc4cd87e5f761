"""What the tree was at each commit, and what a watcher makes of events: for watchers.py.

The trees are read from the namenodes' stores as they commit. Nothing of `namenode/api/events` has a part in that.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec

from dfslib.model import ROOT, Attr, InodeId
from dfslib.namenode.api.events.event_store import LAST
from dfslib.namenode.api.events.positions import Position, parse_position
from dfslib.namenode.store.applier import Applier, Prepared
from dfslib.namenode.store.draft import Draft
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.reader import Reader
from dfslib.tree import keys
from dfslib.tree.records import decode_dentry
from dfslib.tree.transactions.engine import Writes
from dfslib.tree.transactions.history import Lineage
from dfslib.wire import messages
from dfslib.wire.events import POSITION, RESET, EventBody, Message
from dfslib.wire.messages import AttrBody
from tests.simulation.harness.clients import Broken

_KINDS: Final = (keys.DENTRIES, keys.INODES)
_decode_attr: Final = msgspec.msgpack.Decoder(Attr).decode


class Entry(NamedTuple):
    """`content`: size, version and time of a file. A directory has None: its own change without an event."""

    ino: int
    content: tuple[int | None, ...] | None


Tree = dict[str, Entry]
"""By paths, without the root."""


def entry_of(found: Attr | AttrBody | EventBody) -> Entry:
    is_dir = found.is_dir if isinstance(found, Attr) else found.type == "directory"
    return Entry(found.ino, None if is_dir else (found.size, found.version, found.mtime_ns))


def part_of(tree: Tree, prefix: str) -> Tree:
    return {path: entry for path, entry in tree.items() if _is_below(path, prefix)}


def _is_below(path: str, prefix: str) -> bool:
    return f"{path}/".startswith(f"{prefix}/")


class Past:
    """Of all commits that any namenode has begun to make, from now on."""

    def __init__(self) -> None:
        self._records: dict[tuple[bytes, int], list[dict[bytes, bytes]]] = {}
        self._trees: dict[tuple[bytes, int], list[Tree]] = {}
        prepare = Applier.prepare

        def prepare_and_note(applier: Applier, draft: Draft) -> Prepared:
            with Reader(applier._env) as txn:
                store = applier.views.memtable.over(LmdbTxn(txn))
                before = {key: value for kind in _KINDS for key, value in store.scan(kind, bytes([kind[0] + 1]))}
            commit = prepare(applier, draft)
            steps = [writes for transaction in draft.steps for writes in transaction]
            self._note(applier.recorder.history.head, commit.step.history.head, steps, before)
            return commit

        Applier.prepare = prepare_and_note  # type: ignore[method-assign,assignment]

    def _note(self, previous: Lineage, head: Lineage, transactions: list[Writes], before: dict[bytes, bytes]) -> None:
        steps = [before]
        for writes in transactions:
            after = {**steps[-1], **writes}
            steps.append({key: value for key, value in after.items() if value is not None and key[:1] in _KINDS})
        self._records[head.run, head.number] = steps
        self._records.setdefault((previous.run, previous.number), [before])

    def trees(self, position: Position) -> list[Tree]:
        """Before its commit, and behind each transaction of that. Raises Broken."""
        commit = position.run, position.place.number
        if commit not in self._records:
            raise Broken(f"{position} is told, and nobody has made that commit")
        if commit not in self._trees:
            self._trees[commit] = [_tree_of(records) for records in self._records[commit]]
        return self._trees[commit]

    def existed(self, position: Position, step: int, ino: int) -> bool:
        """Whether an inode existed before a transaction of the commit, if only in a tree that was removed."""
        return keys.inode(ino) in self._records[position.run, position.place.number][step]


def _tree_of(records: dict[bytes, bytes]) -> Tree:
    names: defaultdict[InodeId, list[tuple[str, InodeId]]] = defaultdict(list)
    inodes: dict[InodeId, bytes] = {}
    for key, value in records.items():
        if key[:1] == keys.INODES:
            inodes[keys.inode_of(key)] = value
        else:
            names[keys.parent_of(key)].append((keys.name_of(key).decode(), decode_dentry(value).ino))
    tree: Tree = {}
    waiting = [("", ROOT)]
    while waiting:
        path, directory = waiting.pop()
        for name, ino in names[directory]:
            tree[f"{path}/{name}"] = entry_of(_decode_attr(inodes[ino]))
            waiting.append((f"{path}/{name}", ino))
    return tree


class Picture:
    """What is at a prefix and below it, for somebody who lists it only where docs/http-api.md says so.

    Its listings are those of their position, as no true one is: so each event has to fit, and none may be missing.
    """

    def __init__(self, past: Past, prefix: str) -> None:
        """`prefix`: empty for the root."""
        self.prefix: Final = prefix
        self.tree: Tree = {}
        self.position: Position | None = None
        self._past = past
        self._to_list: Position | None = None
        """A directory has come from elsewhere with this commit: it is listed once all of the commit is told."""

    def take(self, message: Message) -> None:
        """Raises Broken."""
        was, now = self.position, parse_position(message.position)
        trees = self._past.trees(now)
        self.position = now
        if was is None or message.event == RESET:
            self.tree, self._to_list = part_of(trees[-1], self.prefix), None
            return
        if message.event == POSITION:
            if now != was:
                raise Broken(f"it has asked for what is behind {was}, and is told what is behind {now}")
            return
        if now.place <= was.place:
            raise Broken(f"{now} is told behind {was}")
        if self._to_list is not None and (now.place.number > self._to_list.place.number or now.place.nth == LAST):
            self.tree, self._to_list = part_of(self._past.trees(self._to_list)[-1], self.prefix), None
        if not message.event:
            self.require(trees[-1], f"at {now}")
            return
        if now.place.number > was.place.number:
            self.require(trees[0], f"before {now}")
        event = messages.decode(message.data, EventBody)
        if not any(
            _has_happened(message.event, event, *step, is_new=not self._past.existed(now, index, event.ino))
            for index, step in enumerate(pairwise(trees))
        ):
            raise Broken(f"{now}: no transaction of that commit has {message.event} {event}")
        if self._to_list is None and event.path != "/":
            self._apply(message.event, event)

    def require(self, tree: Tree, when: str) -> None:
        """Raises Broken."""
        if differences := sorted(self.tree.items() ^ part_of(tree, self.prefix).items(), key=lambda one: one[0]):
            path = differences[0][0]
            raise Broken(f"{when}, {path} is {tree.get(path)}; by the events it is {self.tree.get(path)}")

    def _apply(self, kind: str, event: EventBody) -> None:
        path, old, entry = event.path, event.old_path, entry_of(event)
        if kind in ("created", "changed") and (path in self.tree) == (kind == "created"):
            raise Broken(f"{self.position}: {path} is {kind}, and by the events it was {self.tree.get(path)}")
        if kind == "changed":
            self.tree[path] = entry
            return
        replaced, moved = self._remove(path), self._remove(old) if old else {}
        if kind == "deleted":
            return
        self.tree |= part_of({path + rest: one for rest, one in (moved | {"": entry}).items()}, self.prefix)
        is_from_elsewhere = not old or not _is_below(old, self.prefix)
        if kind == "exchanged":
            self.tree |= part_of({old + rest: one for rest, one in replaced.items()}, self.prefix)
            if is_from_elsewhere or not _is_below(path, self.prefix):
                self._to_list = self.position
        elif kind == "moved" and entry.content is None and is_from_elsewhere:
            self._to_list = self.position

    def _remove(self, top: str) -> Tree:
        """What was there, by the paths from there on."""
        return {path.removeprefix(top): self.tree.pop(path) for path in part_of(self.tree, top)}


def _has_happened(kind: str, event: EventBody, before: Tree, after: Tree, *, is_new: bool) -> bool:
    if event.path == "/":
        return kind == "changed"
    was, now = before.get(event.path), after.get(event.path)
    if kind == "deleted":
        return was is not None and was.ino == event.ino and (now is None or now.ino != event.ino)
    if event.old_path and (event.old_path not in before or before[event.old_path].ino != event.ino):
        return False
    is_replaced = was is not None and was.content is not None and is_new
    is_changed = is_replaced or (was is not None and was.ino == event.ino)
    return now == entry_of(event) and is_changed == (kind == "changed")
