"""Whom a datanode believes: its namenode, by their key, and whoever shows a pass of that one.

`keys.json` (store/key_ring.py) has its keys.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, count
from random import Random
from typing import Final, NamedTuple

from dfslib.datanode.reading_keys import ReadingKeys
from dfslib.datanode.store.key_ring import KeyRing
from dfslib.datanode.store.volume import Volume
from dfslib.errors import AccessDenied, Unavailable
from dfslib.model import BlockId
from dfslib.security import access_tokens
from dfslib.security.access_tokens import ReadingKey
from dfslib.security.key_file import Key
from dfslib.security.keys import OF_SECRET, Root, RootKey, mask_key
from dfslib.security.signatures import (
    LIFE_BYTES,
    Message,
    ReplayWindow,
    Signature,
    is_answer,
    is_signed,
    parse_signature,
    sign,
)
from dfslib.wire import routes
from dfslib.wire.given_keys import OwnKeyBody, ReadingKeyBody
from dfslib.wire.messages import EnrolAnswer, HeartbeatAnswer, JoinAnswer


class Signed(NamedTuple):
    """A request to the namenode, and the key with which its answer is checked, which comes from `root`."""

    signature: Signature
    key: bytes
    root: str


class _Shown(NamedTuple):
    """A pass that was checked, and until when it holds."""

    text: str
    until_s: float


class Trust:
    def __init__(
        self, volume: Volume, ring: KeyRing, secret: Root | None, monotonic: Callable[[], float], chance: Random
    ) -> None:
        """`secret`: the root, where the operator has given it. `monotonic`: seconds."""
        self._volume = volume
        self._ring = ring
        self._secret = secret
        self._worthless: set[bytes] = set()
        """Keys that the namenode itself has refused."""
        self._retired: list[tuple[RootKey, float]] = []
        """Root keys that the operator has taken away, each with the end of the passes that come from it."""
        self._replaced: dict[str, float] = {}
        """Until when a key that it was given counts, by its root, where the namenode has given another one for it."""
        self._monotonic = monotonic
        self._life: Final = chance.randbytes(LIFE_BYTES).hex()
        self._numbers = count(1)
        self._heard = ReplayWindow()
        self._namenode: tuple[str, str] | None = None
        """For whom to sign: the life of the process, and the name of its root key."""
        self.readings: Final = ReadingKeys()
        self._ahead_s = 0.0
        """Of the monotonic clock: the namenode's time."""
        self._shown = _Shown("", 0.0)

    @property
    def challenge(self) -> str:
        """What the namenode has to know in order to sign."""
        return self._life

    # ------------------------------------------------------------------------------------- towards the namenode

    def challenged(self, text: str) -> bool:
        """The namenode has told for whom to sign; whether that is news."""
        life, _, root = text.partition(" ")
        if self._namenode is None or self._namenode[0] != life:
            self._worthless.clear()  # it may have been an old copy of the metadata that knew no better
        before, self._namenode = self._namenode, (life, root)
        return before != self._namenode

    @property
    def lacks_key(self) -> bool:
        """Whether the namenode is known, and no key for it."""
        return self._namenode is not None and self._key() is None

    @property
    def is_stranger(self) -> bool:
        """Whether the namenode lacks the secret that this datanode has, and that an earlier one had."""
        return self._namenode is not None and not self._is_believed(self._namenode[1])

    def _is_believed(self, root: str) -> bool:
        return self._secret is None or not self._ring.has_met_secret or self._secret.named(root) is not None

    @property
    def meets_secret_first(self) -> bool:
        """Whether a namenode that has answered is the first one with this datanode's secret."""
        if self._secret is None or self._namenode is None or self._ring.has_met_secret:
            return False
        return self._secret.named(self._namenode[1]) is not None

    def note_secret(self) -> None:
        """Believe no namenode without it from now on. Waits for the disk; raises OSError."""
        self._ring.note_secret()

    def _key(self) -> Key | None:
        if self._namenode is None:
            return None
        return self._key_of(self._namenode[1])

    def _key_of(self, root: str) -> Key | None:
        """One that it was given goes first: where an operator has let it in, no other one counts."""
        keys = [self._ring.of(root) if self._is_believed(root) else None]
        if self._secret is not None and (secret := self._secret.named(root)) is not None:
            keys.append(Key(root, OF_SECRET, secret.of_datanode(self._volume.node_id, OF_SECRET).hex()))
        return next((key for key in keys if key is not None and key.bytes not in self._worthless), None)

    def enrolled(self, answer: EnrolAnswer) -> None:
        """Waits for the disk."""
        assert self._namenode is not None
        self._ring.add(Key(self._namenode[1], answer.salt, answer.key))

    def sign(self, message: Message) -> Signed | None:
        """None where there is no key for the namenode."""
        key = self._key()
        if key is None or self._namenode is None:
            return None
        unsigned = Signature(self._volume.node_id, key.salt, self._life, self._namenode[0], next(self._numbers), "")
        return Signed(sign(key.bytes, unsigned, message), key.bytes, key.root)

    def require_answer(self, signed: Signed | None, body: bytes, text: str | None) -> None:
        """Raises Unavailable where a good answer is not from who has our key."""
        if signed is None or not is_answer(signed.key, signed.signature, body, text or ""):
            raise Unavailable("what answers there does not show that it is the namenode of this datanode")

    def refused(self, signed: Signed, body: bytes, text: str | None) -> None:
        """It is not believed. If who has its key says so, that key is worth nothing any more."""
        if is_answer(signed.key, signed.signature, body, text or ""):
            self._worthless.add(signed.key)

    def joined(self, answer: JoinAnswer, signed: Signed | None) -> None:
        self.is_time(answer.time_s)
        if signed is not None:
            self._accept(answer.readings, signed)

    def beaten(self, answer: HeartbeatAnswer, signed: Signed | None) -> None:
        """A heartbeat was answered."""
        self.is_time(answer.time_s)
        self.is_root(answer.root)
        if signed is not None and answer.readings:
            self._accept(answer.readings, signed)

    def is_root(self, name: str) -> None:
        """The namenode's keys come from this one now; "": it does not tell."""
        if name and self._namenode is not None and self._key_of(name) is not None:
            self._namenode = self._namenode[0], name

    def _accept(self, told: Sequence[ReadingKeyBody], signed: Signed) -> None:
        keys = []
        for one in told:
            once = f"{signed.signature.mac} {one.name}".encode()
            keys.append(ReadingKey(one.name, mask_key(bytes.fromhex(one.key), signed.key, once), one.until_s))
        self.readings.told(keys, self._now_s)

    def take_key(self, body: OwnKeyBody, signed: Signed) -> None:
        """Sign with this one from now on. Waits for the disk; raises OSError."""
        assert self._namenode is not None
        key = mask_key(bytes.fromhex(body.key), signed.key, f"{signed.signature.mac} own".encode())
        self._replaced[signed.root] = self._monotonic() + access_tokens.LONGEST_S
        self._ring.add(Key(body.root, body.salt, key.hex()))
        self._namenode = self._namenode[0], body.root

    def take_secret(self, keys: Sequence[RootKey]) -> None:
        """The operator has given these now. What was allowed by those that are gone stays so until it expires."""
        assert self._secret is not None
        now_s, end_s = self._monotonic(), self._monotonic() + access_tokens.LONGEST_S
        gone = [(key, end_s) for key in self._secret.keys if key not in keys]
        self._retired = [*(one for one in self._retired if one[1] > now_s and one[0] not in keys), *gone]
        self._secret.keys = tuple(keys)

    def is_time(self, time_s: float) -> None:
        """The namenode's; 0: it does not tell."""
        if time_s:
            self._ahead_s = time_s - self._monotonic()

    # ---------------------------------------------------------------------------------------------- others' requests

    def is_of_namenode(self, text: str, message: Message) -> bool:
        """Whether it has signed this, for this process, and it was not heard before."""
        signature = parse_signature(text)
        if signature is None or (signature.node, signature.to) != (self._volume.node_id, self._life):
            return False
        if not any(is_signed(key, signature, message) for key in self._keys(signature.salt)):
            return False
        return self._heard.is_new(signature.by, signature.number)

    def _keys(self, salt: str = "") -> Iterator[bytes]:
        """Of this datanode, those of a salt or all."""
        if self._secret is not None and salt in ("", OF_SECRET):
            for root in self._secret.keys:
                yield root.of_datanode(self._volume.node_id, OF_SECRET)
        for key in reversed(self._ring.keys):
            if salt in ("", key.salt) and self._counts(key):
                yield key.bytes

    def _counts(self, key: Key) -> bool:
        """The others are kept for a namenode that comes back with their root. That may have been replaced because it
        has leaked."""
        is_used = key == self._ring.keys[-1] or (self._namenode is not None and key.root == self._namenode[1])
        return (is_used and self._is_believed(key.root)) or self._monotonic() < self._replaced.get(key.root, -math.inf)

    def _retired_keys(self) -> Iterator[bytes]:
        now_s = self._monotonic()
        for root, until_s in self._retired:
            if now_s < until_s:
                yield root.of_datanode(self._volume.node_id, OF_SECRET)

    def require_access_token(self, what: access_tokens.Scope, text: str) -> None:
        """For reading, or for sending something on. Raises AccessDenied; Unavailable where it cannot know yet."""
        self.readings.require_access_token(what, text, self._now_s)

    def may_read(self, text: str) -> bool:
        """Whether this is a pass for blocks. For any thread: asked for each short read."""
        shown, now_s = self._shown, self._now_s
        if text == shown.text and now_s < shown.until_s:
            return True
        try:
            self._shown = _Shown(text, self.readings.require_access_token(access_tokens.BLOCKS, text, now_s))
        except Unavailable:
            return False
        except AccessDenied:
            return self.has_key(text)
        return True

    def may_write(self, block: BlockId, text: str) -> bool:
        """Whether this is a pass for storing this block here."""
        return self.is_given_for(access_tokens.of_write(block), text) or self.has_key(text)

    def is_given_for(self, what: access_tokens.Scope, text: str) -> bool:
        """Whether this is the namenode's pass for something that this node alone does."""
        return self._is_own(what, text, chain(self._keys(), self._retired_keys()))

    def has_key(self, text: str) -> bool:
        """Whether this is a pass that only who has this datanode's key can make."""
        return self._is_own(access_tokens.EVERYTHING, text, self._keys())

    def _is_own(self, what: access_tokens.Scope, text: str, keys: Iterator[bytes]) -> bool:
        for key in keys if text else ():
            try:
                access_tokens.require_access_token(key, what, text, self._now_s)
            except AccessDenied:
                continue
            return True
        return False

    @property
    def _now_s(self) -> float:
        return self._monotonic() + self._ahead_s

    # ---------------------------------------------------------------------------------------------- towards peers

    def headers(
        self, method: str, host: str | None, port: int | None, target: str, given: Mapping[str, str]
    ) -> dict[str, str]:
        """What is to be shown with a request to another datanode."""
        key = self.readings.used
        if key is None or method not in ("GET", "HEAD") or not target.startswith(routes.BLOCKS):
            return {}
        return {routes.HEADER_PASS: access_tokens.sign_access_token(key, access_tokens.BLOCKS, self._now_s)}
