"""Limits on wrong passwords. They refill with time, so nobody is locked out for longer than the guessing lasts.

A name is counted whether or not its user exists, so a refusal says nothing about it. Anyone can use up the limits of a
name, and behind a proxy those of every client's address. So a client that has logged in before gets a device proof,
and with it a limit of its own, which strangers cannot touch. A WebDAV client cannot be asked to store a proof, so the
namenode remembers its fingerprint instead (passwords.py).
"""

from __future__ import annotations

import hmac
import math
from collections.abc import Callable
from hashlib import blake2b
from typing import Final, NamedTuple

from dfslib.errors import LimitReached
from dfslib.runtime.rates import Rate, rate_limit_key
from dfslib.security.keys import mac
from dfslib.tree.users import UserRecord, normal_name

_OF_CLIENT: Final = (10, 30.0)
"""The guesses that one address has for one name: how many at once, and the seconds until one more."""
_OF_NAME: Final = (50, 10.0)
"""For one name from all addresses. It refills faster, so one address cannot use it up."""
_OF_ADDRESS: Final = (60, 1.0)
"""For all names from one address, which may be a whole office."""


class Guesser(NamedTuple):
    """The keys under which an attempt is counted. For a known device, only `client` is set."""

    client: str
    name: str = ""
    address: str = ""

    @property
    def is_known_device(self) -> bool:
        return not self.name


def device_proof(user: UserRecord) -> str:
    """Return the proof that a client has known the user's current password. Its key includes the random salt."""
    return mac(user.password_hash.encode(), "device").hex()


def guesser_of(name: str, address: str, user: UserRecord | None = None, device: str = "") -> Guesser:
    """Return how to count an attempt at `name`. `user` has that name, and `device` is the proof that was sent."""
    key = blake2b(normal_name(name).encode(errors="replace"), digest_size=12).hexdigest()
    if (
        user
        and user.password_hash
        and hmac.compare_digest(device_proof(user).encode(), device.encode(errors="replace"))
    ):
        return Guesser(f"{key} device")
    network = rate_limit_key(address) or "unknown"
    return Guesser(f"{key} {network}", key, network)


class Guesses:
    """An attempt is charged before it is checked, because many may run at once, and is refunded if it was right."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._rates = [
            Rate(1 / every_s, monotonic, (at_once - 1) * every_s)
            for at_once, every_s in (_OF_CLIENT, _OF_NAME, _OF_ADDRESS)
        ]

    def require_left(self, guesser: Guesser) -> None:
        """Raise LimitReached if this client has no guess left at this name."""
        _refuse_for(self._rates[0].take(guesser.client, 0, 0))

    def charge(self, guesser: Guesser) -> None:
        """Count an attempt. Raises LimitReached.

        The client's own guess is spent even then, because the caller has compared it with the passwords it remembers.
        """
        _refuse_for(self._rates[0].take(guesser.client, 1, 0))
        shared = list(zip(self._rates[1:], guesser[1:], strict=True))
        _refuse_for(max(rate.take(key, 0, 0) for rate, key in shared))
        for rate, key in shared:
            rate.take(key, 1, math.inf)

    def refund(self, guesser: Guesser) -> None:
        for rate, key in zip(self._rates, guesser, strict=True):
            rate.take(key, -1, math.inf)


def _refuse_for(wait_s: float) -> None:
    if wait_s > 0:
        seconds = math.ceil(wait_s)
        raise LimitReached(f"too many wrong passwords: try again in {seconds} s", retry_after_s=seconds)
