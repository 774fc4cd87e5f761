"""The erasure coding policies of directories, and what they demand of a block that several files may share."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

from dfslib.model import REPLICATION_ALL, REPLICATION_DEFAULT, ROOT, Attr, BlockId, InodeId, is_in_snapshot
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import ReadTxn, prefix_end
from dfslib.wire.stripes import Scheme

_DEFAULTS: Final = (*(Scheme(data, 2) for data in range(8, 1, -1)), Scheme(2, 1))
"""The schemes that DFS chooses from, widest first. Beyond these, little space is saved and rebuilds read more."""


class Policy(msgspec.Struct, frozen=True, array_like=True):
    """Encode the files below `directory` once they have been unchanged for `after_s` seconds.

    `replaces` is the highest number of replicas that the scheme may stand in for. If it was forced in place of replicas
    on all datanodes, this is the directory's own setting instead: REPLICATION_ALL or REPLICATION_DEFAULT.
    """

    directory: InodeId
    data: int
    parity: int
    after_s: int
    replaces: int

    @property
    def scheme(self) -> Scheme:
        return Scheme(self.data, self.parity)

    def covers(self, setting: int, default: int) -> bool:
        """Return whether a file with this replication setting may be encoded. `default` is the cluster's."""
        if self.replaces in (REPLICATION_ALL, REPLICATION_DEFAULT):
            return setting in (REPLICATION_DEFAULT, self.replaces) or REPLICATION_ALL != setting <= self.parity + 1
        return REPLICATION_ALL != (default if setting == REPLICATION_DEFAULT else setting) <= self.replaces


_decode = msgspec.msgpack.Decoder(Policy).decode


def find_policy(txn: ReadTxn, directory: InodeId) -> Policy | None:
    data = txn.get(keys.erasure_policy(directory))
    return None if data is None else _decode(data)


def scan_policies(txn: ReadTxn) -> Iterator[Policy]:
    for _, value in txn.scan(keys.ERASURE_POLICIES, prefix_end(keys.ERASURE_POLICIES)):
        yield _decode(value)


def default_scheme(domains: int) -> Scheme | None:
    """Return the widest default scheme for this many failure domains, or None if they are too few."""
    return next((scheme for scheme in _DEFAULTS if scheme.width <= domains), None)


class Demand(NamedTuple):
    """What the files that use some blocks ask for.

    `policy` is the strongest among them. `needs_replicas` is set if any of them rules out erasure coding. Files that
    have no name any more ask for neither, so deleting a file never decodes what snapshots keep of it.
    """

    policy: Policy | None
    needs_replicas: bool
    files: list[Attr]


class Demands:
    """Finds the demands on blocks within one transaction. `replication` is the cluster's default."""

    def __init__(self, txn: ReadTxn, replication: int) -> None:
        self._txn = txn
        self._replication = replication
        self._known: dict[InodeId, tuple[Policy | None, bool]] = {ROOT: (find_policy(txn, ROOT), True)}
        """For each directory visited: its nearest policy, and whether it is still in the tree."""

    def of(self, blocks: Iterable[BlockId]) -> Demand:
        users = dict.fromkeys(ino for block in blocks for ino in records.scan_users(self._txn, block))
        files = [attr for ino in users if (attr := records.find_attr(self._txn, ino)) is not None]
        policies: list[Policy] = []
        for file in files:
            for parent, _ in records.scan_names(self._txn, file.parent if is_in_snapshot(file.ino) else file.ino):
                policy, is_in_tree = self.nearest(parent)
                if not is_in_tree:
                    continue
                if policy is None or not policy.covers(file.replication, self._replication):
                    return Demand(None, True, files)
                policies.append(policy)
        strongest = max(policies, key=lambda one: (one.parity, one.after_s, -one.data), default=None)
        return Demand(strongest, False, files)

    def to_encode(self, block: BlockId) -> Demand | None:
        """Return a block's demand if all its files, named or not, allow its policy, and otherwise None."""
        demand = self.of([block])
        policy = demand.policy
        if policy is None:
            return None
        unnamed = (file for file in demand.files if not file.nlink)
        return demand if all(policy.covers(file.replication, self._replication) for file in unnamed) else None

    def replicas(self, attr: Attr) -> int:
        return self._replication if attr.replication == REPLICATION_DEFAULT else attr.replication

    def most_replicas(self, demand: Demand) -> int:
        counts = [self.replicas(file) for file in demand.files]
        return REPLICATION_ALL if REPLICATION_ALL in counts else max(counts, default=1)

    def nearest(self, directory: InodeId) -> tuple[Policy | None, bool]:
        """Return the policy that applies in a directory, and whether the directory is in the tree."""
        visited: list[InodeId] = []
        while directory not in self._known:
            if (place := next(records.scan_names(self._txn, directory), None)) is None:
                self._known[directory] = None, False
            else:
                visited.append(directory)
                directory = place[0]
        policy, is_in_tree = self._known[directory]
        for below in reversed(visited):
            policy = find_policy(self._txn, below) or policy
            self._known[below] = policy, is_in_tree
        return policy, is_in_tree
