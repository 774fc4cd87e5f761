"""An inotify watcher that collects its events in a thread."""

import ctypes
import os
import select
import struct
import threading
import uuid
from pathlib import Path

from tests.cluster.harness.real_cluster import wait_until

KINDS = {
    0x2: "MODIFY", 0x4: "ATTRIB", 0x8: "CLOSE_WRITE", 0x40: "MOVED_FROM", 0x80: "MOVED_TO", 0x100: "CREATE",
    0x200: "DELETE", 0x400: "DELETE_SELF", 0x800: "MOVE_SELF", 0x4000: "Q_OVERFLOW",
}  # fmt: skip
_IS_DIR = 0x40000000
_HEAD = struct.Struct("iIII")
_LIBC = ctypes.CDLL(None, use_errno=True)


class Watcher:
    """Its `events` are strings such as "CREATE dir/". `on_event` is called with each kind and name."""

    def __init__(self, path, on_event=lambda kind, name: None):
        self.events = []
        self.cookies = []
        self._on_event = on_event
        self._has_marker = False
        self._inotify = _LIBC.inotify_init1(os.O_CLOEXEC)
        self._prefixes = {-1: ""}
        self.add(path)
        self._stop = os.pipe()
        self._thread = threading.Thread(target=self._read)
        self._thread.start()

    def add(self, path, prefix=""):
        watch = _LIBC.inotify_add_watch(self._inotify, os.fsencode(path), sum(KINDS) & 0xFFF)
        assert watch >= 0, os.strerror(ctypes.get_errno())
        self._prefixes[watch] = prefix

    def _read(self):
        while self._stop[0] not in select.select([self._inotify, self._stop[0]], [], [])[0]:
            data, at = os.read(self._inotify, 1 << 16), 0
            while at < len(data):
                watch, mask, cookie, length = _HEAD.unpack_from(data, at)
                at += _HEAD.size + length
                name = self._prefixes[watch] + os.fsdecode(data[at - length : at].rstrip(b"\0"))
                if kind := KINDS.get(mask & 0x4FFF):
                    self._on_event(kind, name)
                    self.cookies += [cookie] if cookie else []
                    self.events.append(f"{kind} {name}{'/' if mask & _IS_DIR else ''}")

    def wait_for(self, event):
        try:
            wait_until(lambda: event in self.events, event)
        except BaseException as error:
            error.add_note(f"the last events: {self.events[-30:]}")
            raise

    def take(self, dfs, directory):
        """Return and forget the events of all changes so far. A marker in the watched `directory` shows their end."""
        events = []
        for _ in range(1 if self._has_marker else 2):  # the first may come from catching up, which can repeat events
            marker = f"marker-{uuid.uuid4().hex}"
            dfs.write_bytes(f"{directory}/{marker}", b"")
            self.wait_for(f"CLOSE_WRITE {marker}")
            taken = self.events[: self.events.index(f"CLOSE_WRITE {marker}") + 1]
            del self.events[: len(taken)]
            events += [one for one in taken if "marker-" not in one]
        self._has_marker = True
        return events

    def __enter__(self):
        return self

    def __exit__(self, *_):
        os.write(self._stop[1], b"x")
        self._thread.join()
        for descriptor in (self._inotify, *self._stop):
            os.close(descriptor)


def helpers_of(pid):
    """Return the ids of a mount process's helper processes."""
    helpers = []
    for child in (one.name for one in Path("/proc").glob("[0-9]*")):
        try:
            is_child = f"\nPPid:\t{pid}\n" in Path(f"/proc/{child}/status").read_text()
            if is_child and b"inotify.calls" in Path(f"/proc/{child}/cmdline").read_bytes():
                helpers.append(int(child))
        except OSError:
            continue
    return helpers
