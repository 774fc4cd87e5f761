"""How members of a group show one another that they have its key, and that nothing was changed on the way.

who is connected to     Greeting: a nonce, and its name
who connects            Hello: another nonce, who it is, and a proof that it has the key
who is connected to     its proof
both                    frames, each with a MAC that depends on how many were before it in this direction
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import Annotated, Final, Literal

import msgspec

from dfslib.errors import Unproven
from dfslib.namenode.log.raft.members import Peer
from dfslib.security.keys import derived, joined, mac

NONCE_BYTES: Final = 16
MAC_BYTES: Final = 16
_UNSTATED: Final = 6
"""The protocol version of release 0.2.0, whose members do not state one."""

Purpose = Literal["messages", "snapshot", "parting"]
Nonce = Annotated[bytes, msgspec.Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]


class Greeting(msgspec.Struct, frozen=True, array_like=True):
    nonce: Nonce
    name: str
    protocol: int = _UNSTATED


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """`to`: the name that the sender wants to speak to."""

    nonce: Nonce
    peer: Peer
    to: str
    proof: bytes = b""
    protocol: int = _UNSTATED


encode = msgspec.msgpack.Encoder().encode
decode_greeting = msgspec.msgpack.Decoder(Greeting).decode
decode_hello = msgspec.msgpack.Decoder(Hello).decode


class Secret:
    """What two members know of one connection, and nobody else."""

    def __init__(self, key: bytes, purpose: Purpose, greeting: Greeting, hello: Hello) -> None:
        said = joined(greeting.nonce, greeting.name, hello.nonce, encode(hello.peer), hello.to)
        self._key = mac(derived(key, "group", purpose), said)

    def proof(self, side: Literal["connects", "answers"]) -> bytes:
        return derived(self._key, "proof", side)

    def require(self, side: Literal["connects", "answers"], proof: bytes) -> None:
        """Raises Unproven."""
        if not hmac.compare_digest(proof, self.proof(side)):
            raise Unproven("another member has another key: they need the same DFS_SECRET_FILE or cluster.key")

    def seal(self, side: Literal["connects", "answers"]) -> Seal:
        """For what this side sends."""
        return Seal(derived(self._key, "frames", side))


def recognised(keys: Sequence[bytes], purpose: Purpose, greeting: Greeting, hello: Hello) -> Secret:
    """By whichever of these keys who connects has. Raises Unproven where he has none."""
    secrets = [Secret(key, purpose, greeting, hello) for key in keys]
    for secret in secrets[:-1]:
        with suppress(Unproven):
            secret.require("connects", hello.proof)
            return secret
    secrets[-1].require("connects", hello.proof)
    return secrets[-1]


class Seal:
    """The frames of one direction, in their order."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._count = 0

    def _mac(self, data: bytes | memoryview) -> bytes:
        self._count += 1
        return blake2b(data, key=self._key, salt=self._count.to_bytes(16, "big"), digest_size=MAC_BYTES).digest()

    def close(self, data: bytes) -> bytes:
        return self._mac(data) + data

    def open(self, frame: bytes) -> memoryview:
        """Raises Unproven."""
        data = memoryview(frame)[MAC_BYTES:]
        if not hmac.compare_digest(frame[:MAC_BYTES], self._mac(data)):
            raise Unproven("a message of another member was changed on its way")
        return data
