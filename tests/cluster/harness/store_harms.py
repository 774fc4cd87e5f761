"""What may become of LMDB's file."""

from __future__ import annotations

import random
import struct
from collections.abc import Callable
from typing import Final

PAGE: Final = 4096
_META_NUMBERS: Final = (144, PAGE + 144)
_LEAF: Final = 2
_NODE_HEAD: Final = 8
Harm = Callable[[bytearray], None]


def flip(count: int) -> Harm:
    """Bits anywhere but in the meta pages, as many as leave none of the tree's pages out of danger."""

    def harm(data: bytearray) -> None:
        chance = random.Random(count)
        for _ in range(count):
            data[chance.randrange(2 * PAGE, len(data))] ^= 1 << chance.randrange(8)

    return harm


def zero_the_last_half(data: bytearray) -> None:
    half = len(data) // 2 // PAGE * PAGE
    data[half:] = bytes(len(data) - half)


def cut_in_half(data: bytearray) -> None:
    del data[len(data) // 2 // PAGE * PAGE :]


def change_names(data: bytearray) -> None:
    """One letter of each name, wherever it stands: every page and every record can be read."""
    for number in range(40):
        data[:] = data.replace(b"f%d" % number, b"g%d" % number)


def hide_last_entries(data: bytearray) -> None:
    """Each leaf that ends with a directory's entry counts one key less (`mp_lower` in LMDB's mdb.c)."""
    for page in range(2 * PAGE, len(data), PAGE):
        number, flags, lower = struct.unpack_from("<Q2xHH", data, page)
        if (number, flags) == (page // PAGE, _LEAF):
            (node,) = struct.unpack_from("<H", data, page + lower - 2)
            if data[page + node + _NODE_HEAD] == ord("d"):
                struct.pack_into("<H", data, page + 12, lower - 2)


def zero_the_metas(data: bytearray) -> None:
    data[: 2 * PAGE] = bytes(2 * PAGE)


def meta_numbers(data: bytes | bytearray) -> list[int]:
    """Of the commits that the two meta pages are of, in order."""
    return sorted(int.from_bytes(data[place : place + 8], "little") for place in _META_NUMBERS)


def renumber(data: bytearray, old: int, new: int) -> None:
    """The meta page of one commit says that it is another one's."""
    (place,) = (one for one in _META_NUMBERS if int.from_bytes(data[one : one + 8], "little") == old)
    data[place : place + 8] = new.to_bytes(8, "little")


def go_back_one_commit(data: bytearray) -> None:
    renumber(data, meta_numbers(data)[1], 0)


def raise_the_older(data: bytearray) -> None:
    older, newer = meta_numbers(data)
    renumber(data, older, newer + 1)


def lower_the_newer(data: bytearray) -> None:
    older, newer = meta_numbers(data)
    renumber(data, newer, older - 1)


def empty(data: bytearray) -> None:
    data.clear()


def random_bytes(data: bytearray) -> None:
    data[:] = random.Random(1).randbytes(len(data))


HARMS: Final = {
    "flip": flip(2000),
    "zero the last half": zero_the_last_half,
    "cut in half": cut_in_half,
    "change names": change_names,
    "zero the metas": zero_the_metas,
    "go back one commit": go_back_one_commit,
    "empty": empty,
    "random bytes": random_bytes,
}
