"""The bodies of `/erasure`."""

from __future__ import annotations

from typing import Final

import msgspec

AFTER_DEFAULT_S: Final = 7 * 86400
AFTER_MAX_S: Final = 100 * 365 * 86400


class ErasurePolicyBody(msgspec.Struct, frozen=True, kw_only=True):
    """A directory whose data is erasure-coded once it has been unchanged for `after_s` seconds.

    `scheme` is the number of data and parity shards, as in `4+2`, and `survives` the number of failure domains that
    may fail at once. Files that ask for more replicas than `replaces`, a number or `all`, stay replicated. So do,
    under `all`, files whose own setting differs from the directory's and survives more than the scheme. `problem`
    says why nothing can be encoded now, or is empty. The byte counts are this directory's part of the cluster's.
    `path_bytes` is the percent-encoded path, or empty if the path is valid UTF-8.
    """

    path: str
    path_bytes: str = ""
    scheme: str
    survives: int
    after_s: int
    replaces: str
    problem: str = ""
    encoded_bytes: int = 0
    waiting_bytes: int = 0


class ErasureBody(msgspec.Struct, frozen=True, kw_only=True):
    """The policies that apply at or below a path, sorted by path, and the state of erasure coding in the cluster.

    The counts come from a background scan. `counted` is false until one has finished since the last change of a policy.

    - `encoded_bytes`: the data in `stripes`. It takes `stored_bytes` on disk, `saved_bytes` less than replicas would.
    - `waiting_bytes`: cold data that will be encoded. `recent_bytes`: data that is not cold yet.
    - `small_bytes`: cold data that stays replicated, because it is too little or its files are too small.
    - `decoding_bytes`: encoded data that is returning to replicas.
    - `degraded_stripes` lack a reachable shard but can be read; `unreadable_stripes` cannot.
    - `domains`: the failure domains that can hold shards. `default_scheme`: the widest that they allow, or empty.
    - `rate`: the limit on encoding and decoding, in bytes per second.
    """

    policies: list[ErasurePolicyBody]
    counted: bool
    stripes: int
    encoded_bytes: int
    stored_bytes: int
    saved_bytes: int
    waiting_bytes: int
    recent_bytes: int
    small_bytes: int
    decoding_bytes: int
    degraded_stripes: int
    unreadable_stripes: int
    domains: int
    default_scheme: str
    rate: int
