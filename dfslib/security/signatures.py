"""Sign requests between a datanode and its namenode, with replay protection.

Each process has a random instance id. A signature names the instances of both sender and receiver, and has a sequence
number. The receiver rejects numbers that it has seen, and signatures meant for another instance.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections import OrderedDict
from typing import Final, NamedTuple

from dfslib.security.keys import mac

LIFE_BYTES: Final = 8
_WINDOW: Final = 4096
"""The size of the replay window: how far concurrent requests may be reordered."""
_LIVES_MAX: Final = 10_000
"""How many sender instances are remembered, counting every datanode start since the namenode started."""
_SIGNATURE: Final = re.compile(
    r"([0-9a-f]{32}) ([0-9a-z]{1,32}) ([0-9a-f]{16}) ([0-9a-f]{16}) (\d{1,18}) ([0-9a-f]{64})", re.ASCII
)


class Signature(NamedTuple):
    """A request's signature.

    `node` is the datanode, whether it sends or receives, and `salt` selects its key. `by` and `to` are the instance ids
    of sender and receiver, and `number` is the sequence number.
    """

    node: str
    salt: str
    by: str
    to: str
    number: int
    mac: str

    def __str__(self) -> str:
        return " ".join(map(str, self))


class Message(NamedTuple):
    """The parts of an HTTP request that a signature covers, as the receiver sees them.

    `about` is the concatenation of the signed headers.
    """

    method: str
    target: str
    body: bytes = b""
    about: str = ""


def parse_signature(text: str) -> Signature | None:
    match = _SIGNATURE.fullmatch(text)
    return Signature(match[1], match[2], match[3], match[4], int(match[5]), match[6]) if match else None


def sign(key: bytes, unsigned: Signature, message: Message) -> Signature:
    """Return `unsigned` with its `mac` computed over its other fields and `message`."""
    return unsigned._replace(mac=_mac(key, unsigned, message))


def is_signed(key: bytes, signature: Signature, message: Message) -> bool:
    return hmac.compare_digest(signature.mac, _mac(key, signature, message))


def answer_mac(key: bytes, signature: Signature, body: bytes) -> str:
    """Return the MAC that authenticates `body` as the successful response to a signed request."""
    return mac(key, "answer", signature.mac, hashlib.sha256(body).digest()).hex()


def is_answer(key: bytes, signature: Signature, body: bytes, text: str) -> bool:
    """Return whether `text` is the valid MAC of `body` as the response to a signed request."""
    return hmac.compare_digest(text.encode("utf-8", "replace"), answer_mac(key, signature, body).encode())


def _mac(key: bytes, signature: Signature, message: Message) -> str:
    digest = hashlib.sha256(message.body).digest()
    fields = map(str, signature[:-1])
    return mac(key, "request", *fields, message.method, message.target, digest, message.about).hex()


class ReplayWindow:
    """A sliding window of the sequence numbers seen from each sender instance, to detect replays."""

    def __init__(self) -> None:
        self._lives: OrderedDict[str, tuple[int, int]] = OrderedDict()
        """Per instance: the highest number seen, and a bitmap of the numbers just below it."""

    def is_new(self, life: str, number: int) -> bool:
        """Record a sequence number. Return False if it is a replay or too old. Verify the signature first."""
        greatest, bits = self._lives.pop(life, (0, 0))
        ahead = number - greatest
        if ahead > 0:
            bits = ((bits << min(ahead, _WINDOW)) | 1) & ((1 << _WINDOW) - 1)
        is_new = ahead > 0 or (-ahead < _WINDOW and not bits >> -ahead & 1)
        if is_new and ahead <= 0:
            bits |= 1 << -ahead
        self._lives[life] = max(greatest, number), bits
        if len(self._lives) > _LIVES_MAX:
            self._lives.popitem(last=False)
        return is_new
