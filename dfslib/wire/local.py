"""What a mount and a datanode of its host say to each other over a unix socket, to pass descriptors instead of bytes.

    mount                                          datanode
      │ ◄────────────────────────────────── Here(node)│   the first packet
      │ Get(number, block) ─────────────────────────► │   several at a time
      │ ◄──── Given(number), with the block's file    │   in any order
      │       or Refused(number, ...)                 │
      │ Suspect(block, start, end) ─────────────────► │   without an answer
      │ ◄─────────────────────────── Withdrawn(block) │   at any time after a Get
      │ Put(number, grant), with a block's bytes ───► │
      │ ◄──────────────────── Stored(number) / Refused│

msgpack, one message a packet (SOCK_SEQPACKET). Arrays; they evolve by appending fields with defaults. Whoever hears
something else ends the connection.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from dfslib.errors import DfsError, ShortWrite, from_code
from dfslib.model import BLOCK_SIZE, BlockId, NodeId
from dfslib.wire.messages import GrantedBody
from dfslib.wire.session import Grant

PACKET_MAX: Final = 64 << 10
"""A grant names up to 64 datanodes."""
UNDER_WAY_MAX: Final = 16
"""Questions of one connection without an answer: the datanode hears no more of it until it has answered one."""
BLOCKS_MAX: Final = 1024
"""In one copy: they fit into a packet."""
_REASON_MAX: Final = 1000
_Number = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
_Block = Annotated[BlockId, msgspec.Meta(ge=0)]
_Position = Annotated[int, msgspec.Meta(ge=0, le=BLOCK_SIZE)]
_Shown = Annotated[str, msgspec.Meta(max_length=128)]


class WholeBlock(msgspec.Struct, frozen=True, array_like=True):
    """`size`: all its bytes."""

    block: _Block
    size: Annotated[int, msgspec.Meta(ge=1, le=BLOCK_SIZE)]


class Get(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """`reading`: the pass for blocks, as with requests over HTTP. `plain`: where that is not 0, a copy is asked for, of
    a block of so many bytes, with nothing behind them but the bytes of `behind`, in their order."""

    number: _Number
    block: _Block
    reading: _Shown = ""
    plain: _Position = 0
    behind: Annotated[list[WholeBlock], msgspec.Meta(max_length=BLOCKS_MAX - 1)] = []


class Suspect(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """These bytes of the block's file did not have their checksums: the datanode is to look itself."""

    block: _Block
    start: _Position
    end: _Position
    reading: _Shown = ""


class Put(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """With one descriptor: a memfd that begins with the block's bytes, and is left alone until the answer. As
    `PUT /blocks/ID` with X-DFS-Grant; the grant has its own pass."""

    number: _Number
    grant: Grant
    size: _Position
    sync: bool


FromMount = Get | Suspect | Put


class Here(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Which datanode this is: what its socket is called, or where it is, says nothing."""

    node: NodeId


class Given(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """With one descriptor, which is open for reading."""

    number: int


class Refused(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """`error` is a code of errors.py. `failed`: the datanodes that could not take a block."""

    number: int
    error: str
    message: str = ""
    failed: list[str] = []


class Stored(msgspec.Struct, frozen=True, array_like=True, tag=4):
    number: int
    granted: GrantedBody


class Withdrawn(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """The block's file is in quarantine, or has vanished: no program is to be given it any more, nor a copy of it. This
    may overtake the answer to a `Get`."""

    block: _Block


FromDatanode = Here | Given | Refused | Stored | Withdrawn

encode: Final = msgspec.msgpack.Encoder().encode
decode_from_mount: Final = msgspec.msgpack.Decoder(FromMount).decode
decode_from_datanode: Final = msgspec.msgpack.Decoder(FromDatanode).decode


def refusal(number: int, error: DfsError) -> bytes:
    """One that fits into a packet."""
    failed = list(error.failed) if isinstance(error, ShortWrite) else []
    return encode(Refused(number, error.code, error.message[:_REASON_MAX], failed))


def reason(refused: Refused) -> DfsError:
    error = from_code(refused.error, refused.message)
    if isinstance(error, ShortWrite):
        error.failed = tuple(refused.failed)
    return error
