"""The definitions of all Docker volumes: one JSON file in the cluster, changed by compare-and-swap.

A definition holds no secret: `token_file` is a path, and each host has its own file there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

import msgspec

from dfslib.errors import InvalidArgument, Unavailable
from dfslib.units import parse_size
from dfslib.wire.undecodable import UNDECODABLE

_NAME_MAX: Final = 255
"""The limit on a directory name, in bytes."""
_REMOVED_MAX: Final = 1000
"""Removals that are remembered. A host that has missed an older one defines that volume again."""


class Definition(msgspec.Struct, frozen=True, omit_defaults=True):
    """`is_removed` distinguishes a removed volume from one that the cluster has lost, which hosts define again."""

    subdir: str
    created: str
    token_file: str = ""
    is_removed: bool = False

    def matches(self, other: Definition) -> bool:
        """Whether both name the same directory and token file."""
        return (self.subdir, self.token_file) == (other.subdir, other.token_file)


Definitions = dict[str, Definition]


class SharedFile(Protocol):
    """The cluster's file of definitions. The methods block for a bounded time, and raise Unavailable for a failure."""

    def read(self) -> bytes | None:
        """Return the content, or None if the file does not exist."""
        ...

    def replace(self, old: bytes | None, new: bytes) -> bool:
        """Write `new` if the file still holds `old`; return whether it did."""
        ...

    def limit(self, volume: Definition, size_bytes: int, *, is_new: bool) -> None:
        """Give a volume's directory a quota. Unless the volume `is_new`, a quota that it already has stays.

        Raises InvalidArgument if the cluster refuses.
        """
        ...


async def update(file: SharedFile, change: Callable[[Definitions], Definitions]) -> Definitions:
    """Store the entries that `change` returns, and return all definitions. If another host writes in between, `change`
    is called again, so the caller sets a timeout. Raises Unavailable, and what `change` raises."""
    while True:
        old = await asyncio.to_thread(file.read)
        found = _decode(old)
        changed = change(found)
        if not changed:
            return found
        found = {name: one for name, one in found.items() if name not in changed} | changed  # the newest come last
        for name in [name for name, one in found.items() if one.is_removed][:-_REMOVED_MAX]:
            del found[name]
        if await asyncio.to_thread(file.replace, old, msgspec.json.format(msgspec.json.encode(found)) + b"\n"):
            return found


def _decode(data: bytes | None) -> Definitions:
    """Entries are validated like Docker's requests, because their fields become paths and mount options."""
    try:
        found = {} if data is None else msgspec.json.decode(data, type=Definitions)
        for name, one in found.items():
            define(name, {"subdir": one.subdir, "token_file": one.token_file}, one.created)
    except (*UNDECODABLE, InvalidArgument) as error:
        raise Unavailable(f"the file of volume definitions is damaged ({error}); repair or delete it") from None
    return found


def check_name(name: str) -> None:
    """Raise InvalidArgument unless the volume name is also a valid directory name."""
    if not name or len(name.encode()) > _NAME_MAX or "/" in name or "\0" in name or name in (".", ".."):
        raise InvalidArgument(f"{name!r} is not a valid volume name")


def size_of(options: dict[str, str]) -> int | None:
    """Return the quota in bytes that the options of `docker volume create` ask for. Raises InvalidArgument."""
    if "size" not in options:
        return None
    try:
        size = parse_size(options["size"])
    except ValueError as error:
        raise InvalidArgument(f"size={options['size']}: {error}") from None
    if not size:
        raise InvalidArgument("size must be more than 0")
    return size


def define(name: str, options: dict[str, str], created: str) -> Definition:
    """Build a definition from the options of `docker volume create`. Raises InvalidArgument."""
    check_name(name)
    if unknown := set(options) - {"subdir", "token_file", "size"}:
        raise InvalidArgument(f"unknown option {min(unknown)!r}: use `subdir`, `token_file` or `size`")
    subdir = options.get("subdir") or f"/volumes/{name}"
    parts = [part for part in subdir.split("/") if part not in ("", ".")]
    if not subdir.startswith("/") or ".." in parts or "\0" in subdir:
        raise InvalidArgument(f"subdir={subdir}: must be an absolute path in DFS, without '..'")
    token_file = options.get("token_file", "")
    if token_file and (not token_file.startswith("/") or "," in token_file or "\0" in token_file):
        # The value is not repeated: it may be the token itself.
        raise InvalidArgument("token_file must be the absolute path of a file on the host, without commas")
    return Definition("/" + "/".join(parts), created, token_file)
