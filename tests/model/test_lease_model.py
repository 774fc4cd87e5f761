"""The invariant of the two lease tables: no mount answers from state that another client has changed.

Three mounts share one directory. The tables are real. The requests around them are generators, and a seeded scheduler
interleaves their steps with the delivery of messages, lost connections and the passing of time.
"""

import random
from collections import deque
from collections.abc import Generator
from contextlib import nullcontext
from itertools import count

import pytest

from dfslib.model import Attr, FileType, InodeId
from dfslib.namenode.operations.recalls import Change, Held
from dfslib.namenode.sessions import lease_table
from dfslib.namenode.sessions.lease_table import Holder, Written
from dfslib.vfs.cache.inodes import InodeCache
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.wire.leases import LEASE_S
from dfslib.wire.session import Content, Level, Recall

DIRECTORY = InodeId(2)
NAMES = (b"a", b"b")
STEPS = 1500


class World:
    """The namenode, and the true state: the attributes under each name, as programs have seen them succeed."""

    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.now_s = 0.0
        self.numbers = count(10)
        self.table = lease_table.LeaseTable(nullcontext(), self.numbers.__next__)
        self.files = {}
        self.running = []
        self.committing = False
        self.mounts = {name: Mount(self, name) for name in "xyz"}

    def run(self):
        for _ in range(STEPS):
            mount = self.chance.choice(list(self.mounts.values()))
            steps = (mount.request, mount.receive, mount.arrive, self.work, self.tick, mount.lose_connection)
            self.chance.choices(steps, (8, 20, 20, 20, 2, 1))[0]()
            for one in self.mounts.values():
                one.check()

    def tick(self):
        self.now_s += self.chance.choice((0.01, 0.01, 0.3, 1.5))

    def work(self):
        if self.running and next(task := self.chance.choice(self.running), "done") == "done":
            self.running.remove(task)

    def after(self, name, action):
        """Return the attributes that the name would have after the action."""
        old = self.files.get(name)
        if action == "write" and old is not None:
            return Attr(old.ino, FileType.FILE, 0o644, version=next(self.numbers))
        return None if old is not None else Attr(InodeId(next(self.numbers)), FileType.FILE, 0o644)

    def until_released(self, mount):
        while self.table.owned_by_others(mount.holder, [DIRECTORY]):
            for holder, recall in self.table.recall_exclusive([DIRECTORY], self.now_s).items():
                self.mounts[holder.id].send(recall)
            yield

    def ask(self, holder, recall, until_s):
        mount = self.mounts[holder.id]
        mount.send(recall)
        while recall.number not in mount.confirmed and self.now_s < until_s:
            yield
        holder.settle(recall, is_released=recall.number in mount.confirmed or recall.to is Level.NOTIFY)

    def read(self, mount, name, answer):
        """Look up a name, or list the directory if it is None."""
        yield from self.until_released(mount)
        found = {one: self.files.get(one) for one in NAMES if name in (one, None)}
        files = [attr.ino for attr in found.values() if attr is not None]
        wanted = (None, DIRECTORY) if name is None else ((DIRECTORY, name), None)
        mount.send(self.table.grant_read(mount.holder, self.now_s, files, *wanted))
        answer(found)

    def change(self, mount, name, action, answer):
        change = Change(mount)
        mount.holder.grant_entries(DIRECTORY)
        while True:
            while self.committing:
                yield
            old, new = self.files.get(name), self.after(name, action)
            ino, names = (old or new).ino, [] if old and new else [(DIRECTORY, name)]
            try:
                self.table.claim(
                    change, mount.holder, Written([ino], [], names), lambda _, old=old: not old, self.now_s
                )
                break
            except Held as held:
                yield from self.until_released(mount)
                for session_id, items in held.holders.items():
                    holder = self.table.holders[session_id]
                    yield from self.ask(holder, self.table.recall_read(items), holder.expires_s)
                if held.holders:
                    self.table.recalled_read(change, held.holders)
        self.committing = True
        yield
        self.committing, self.files[name] = False, new
        for other in self.mounts.values():
            if other is not mount:
                other.send(other.holder.changed(Written([ino], [ino] if old and new else [], names), ()))
        self.table.finish(change, self.now_s)
        answer(ino)

    def acquire(self, mount, answer):
        if self.table.is_available(mount.holder, DIRECTORY, self.now_s):
            for holder, recall in self.table.recall_caches(DIRECTORY, mount.holder, self.now_s):
                yield from self.ask(holder, recall, self.now_s + 1)
        if is_granted := self.table.acquire(mount.holder, DIRECTORY, self.now_s):
            while self.committing:
                yield
        answer(is_granted)


class Mount:
    def __init__(self, world, name):
        self.world = world
        self.leases = LeaseTable(InodeCache())
        self.holder = world.table.holders[name] = Holder(name, name, 0.0)
        self.holder.may_read = True
        self.holder.connect()
        self.up, self.down = deque(), deque()
        self.confirmed = set()
        self.until_s = 0.0
        self.unanswered = 0
        self.is_changing = self.is_acquiring = self.is_recalled = self.is_exclusive = False
        self.hits = self.local_changes = 0

    def check(self):
        """Under a read lease the cache is always current. Otherwise it is once all notifications have arrived."""
        has_lease, is_notified = self.world.now_s < self.until_s, self.holder.is_connected and not self.down
        if self.is_changing or not (has_lease or is_notified):
            return
        cache = self.leases.cache
        for name in NAMES:
            true, ino = self.world.files.get(name), cache.find(DIRECTORY, name)
            assert true is None or not cache.is_missing(DIRECTORY, name)
            if ino is not None:
                assert true is not None and true.ino == ino
                if is_notified or cache.file(ino) is not None:
                    assert cache.attr(ino) in (true, None)
                    self.hits += 1

    def send(self, message):
        if message is not None and self.holder.is_connected:
            self.down.append(message)

    def arrive(self):
        if self.up and self.holder.is_connected:
            self.send(self.world.table.renew(self.holder, self.world.now_s))
            if isinstance(task := self.up.popleft()(), Generator):
                self.world.running.append(task)

    def receive(self):
        message = self.down.popleft() if self.down else None
        if not isinstance(message, Recall):
            if message is not None:
                message()
        elif message.to is Level.READ:
            self.is_recalled = True
            self.release_exclusive()
        else:
            self.leases.recall(message)
            if message.number:
                self.up.append(lambda: self.confirmed.add(message.number))

    def release_exclusive(self):
        if self.is_recalled and not self.is_acquiring:
            self.is_exclusive = self.is_recalled = False
            self.up.append(lambda: self.world.table.release(self.holder, [DIRECTORY], Level.READ, self.world.now_s))

    def lose_connection(self):
        """The namenode notices first. The mount relies on its leases until it reconnects, in the next such step."""
        if self.holder.is_connected:
            if not (self.unanswered or self.up):
                self.holder.is_connected = False
                self.down.clear()
            return
        self.leases.disconnected()
        self.holder.connect()
        self.until_s, self.is_recalled = 0.0, True
        self.release_exclusive()

    def call(self, handler, *arguments, then):
        sent_s, epoch = self.world.now_s, self.leases.epoch

        def answered(result):
            self.until_s = max(self.until_s, sent_s + LEASE_S)
            self.world.running.append(resume_caller(result))

        def resume_caller(result):
            yield  # later recalls may be handled first
            self.unanswered -= 1
            then(result, epoch)

        self.unanswered += 1
        self.up.append(lambda: handler(self, *arguments, lambda result: self.send(lambda: answered(result))))

    def request(self):
        world, cache = self.world, self.leases.cache
        action = world.chance.choice(("look", "look", "look", "list", "write", "toggle", "acquire", "release"))
        name = world.chance.choice(NAMES)
        if self.unanswered > 1 or not self.holder.is_connected:
            return
        if action in ("look", "list"):
            self.call(world.read, name if action == "look" else None, then=self.learn)
        elif action == "release":
            ino = DIRECTORY if (attr := world.files.get(name)) is None else attr.ino
            if ino not in cache and not (self.is_changing or self.is_acquiring):
                self.leases.release(ino)
                self.up.append(lambda: self.holder.drop([ino]))
        elif self.is_changing or self.is_acquiring:
            return
        elif action == "acquire":
            self.is_acquiring = not self.up
            if self.is_acquiring:
                self.call(world.acquire, then=self.acquired)
        elif self.is_exclusive:
            with self.leases.changing_names:
                old, world.files[name] = world.files.get(name), world.after(name, "toggle")
            self.changed(name, (old or world.files[name]).ino)
            self.local_changes += 1
        else:
            self.is_changing = True
            self.leases.changing_names.__enter__()
            self.call(world.change, name, action, then=lambda ino, _: self.committed(name, ino))

    def learn(self, found, epoch):
        for name, attr in found.items():
            if attr is not None:
                self.leases.learn(attr, epoch, Content([], {}, {}))
            self.leases.learn_name((DIRECTORY, name), attr and attr.ino, epoch)
        if len(found) == len(NAMES):
            self.leases.learn_listing(DIRECTORY, [name for name, attr in found.items() if attr], epoch)

    def acquired(self, is_granted, _):
        self.is_acquiring, self.is_exclusive = False, self.is_exclusive or is_granted
        self.release_exclusive()

    def committed(self, name, ino):
        self.is_changing = False
        self.leases.changing_names.__exit__()
        self.changed(name, ino)

    def changed(self, name, ino):
        self.leases.changed_here(ino)
        self.leases.cache.name_changed(DIRECTORY, name)


def run_seeds(seeds):
    worlds = [World(seed) for seed in seeds]
    for world in worlds:
        world.run()
    return [mount for world in worlds for mount in world.mounts.values()]


@pytest.mark.parametrize("first", range(0, 40, 10))
def test_no_mount_answers_from_state_that_another_has_changed(first):
    mounts = run_seeds(range(first, first + 10))
    assert sum(mount.hits for mount in mounts) > 1000
    assert any(mount.local_changes for mount in mounts)


@pytest.mark.parametrize(
    ("owner", "method", "result"),
    [
        (Holder, "read_among", []),
        (Holder, "caches", False),
        (Holder, "has_listed", False),
        (lease_table.LeaseTable, "_has_claims", False),
        (lease_table.LeaseTable, "owned_by_others", []),
        (LeaseTable, "_covers_entries", True),
        (LeaseTable, "has_changed", False),
    ],
)
def test_the_model_finds_a_missing_check(owner, method, result, monkeypatch):
    monkeypatch.setattr(owner, method, lambda *_, **__: result)
    with pytest.raises(AssertionError):
        run_seeds(range(200))
