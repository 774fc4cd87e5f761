"""Mutual authentication of members with the group's key, and integrity of their frames.

server    Greeting: a nonce and its name
client    Hello: another nonce, its identity, and a proof that it has the key
server    its own proof
both      frames, each with a MAC that covers its sequence number in that direction
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import Annotated, Final, Literal

import msgspec

from dfslib.errors import Unproven
from dfslib.namenode.replication.raft.members import Peer
from dfslib.security.keys import derived, joined, mac

NONCE_BYTES: Final = 16
MAC_BYTES: Final = 16

Purpose = Literal["messages", "snapshot", "parting"]
Nonce = Annotated[bytes, msgspec.Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]


class Greeting(msgspec.Struct, frozen=True, array_like=True):
    nonce: Nonce
    name: str
    protocol: int


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The client's handshake message: its nonce, identity and proof of the key. `to` names the expected server."""

    nonce: Nonce
    peer: Peer
    to: str
    proof: bytes
    protocol: int


encode = msgspec.msgpack.Encoder().encode
decode_greeting = msgspec.msgpack.Decoder(Greeting).decode
decode_hello = msgspec.msgpack.Decoder(Hello).decode


class Secret:
    """The session key of one connection."""

    def __init__(self, key: bytes, purpose: Purpose, greeting: Greeting, hello: Hello) -> None:
        transcript = joined(greeting.nonce, greeting.name, hello.nonce, encode(hello.peer), hello.to)
        self._key = mac(derived(key, "group", purpose), transcript)

    def proof(self, side: Literal["connects", "answers"]) -> bytes:
        return derived(self._key, "proof", side)

    def require(self, side: Literal["connects", "answers"], proof: bytes) -> None:
        """Verify the handshake proof of the client ("connects") or the server ("answers"). Raises Unproven."""
        if not hmac.compare_digest(proof, self.proof(side)):
            raise Unproven("the other namenode has a different key: both need the same DFS_SECRET_FILE or cluster.key")

    def seal(self, side: Literal["connects", "answers"]) -> Seal:
        """Return the object that adds or checks the MACs of the frames that `side` sends."""
        return Seal(derived(self._key, "frames", side))


def recognised(keys: Sequence[bytes], purpose: Purpose, greeting: Greeting, hello: Hello) -> Secret:
    """Return the session key for whichever of `keys` the client has used. Raises Unproven if it has none."""
    secrets = [Secret(key, purpose, greeting, hello) for key in keys]
    for secret in secrets[:-1]:
        with suppress(Unproven):
            secret.require("connects", hello.proof)
            return secret
    secrets[-1].require("connects", hello.proof)
    return secrets[-1]


class Seal:
    """Adds or checks the MACs of one direction's frames, in order."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._count = 0

    def _mac(self, data: bytes | memoryview) -> bytes:
        self._count += 1
        return blake2b(data, key=self._key, salt=self._count.to_bytes(16, "big"), digest_size=MAC_BYTES).digest()

    def close(self, data: bytes) -> bytes:
        return self._mac(data) + data

    def open(self, frame: bytes) -> memoryview:
        """Return the frame's data. Raises Unproven if its MAC is wrong."""
        data = memoryview(frame)[MAC_BYTES:]
        if not hmac.compare_digest(frame[:MAC_BYTES], self._mac(data)):
            raise Unproven("a message from another namenode was changed in transit")
        return data
