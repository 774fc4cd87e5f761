"""Operations that enable and disable erasure coding on a directory."""

from __future__ import annotations

from typing import Final

from dfslib.errors import Exported, InvalidArgument, NotPermitted
from dfslib.model import REPLICATION_ALL, REPLICATION_DEFAULT, Attr
from dfslib.namenode.operations.projects import live_directory
from dfslib.tree import keys, lock_clock, records
from dfslib.tree.erasure_policy import Demands, Policy, default_scheme, find_policy, scan_policies
from dfslib.tree.exports import find_export
from dfslib.tree.lookup import path_of
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import ByPath
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire.erasure import AFTER_DEFAULT_S
from dfslib.wire.stripes import Scheme

POLICIES_MAX: Final = 1000


class EnableErasure(Operation, frozen=True):
    """Set or change a directory's policy. A `scheme` or `after_s` of None keeps the present value or takes the default.

    `domains` is the number of failure domains, and `replication` the cluster's default. Raises InvalidArgument.
    """

    place: ByPath
    scheme: Scheme | None
    after_s: int | None
    force: bool
    domains: int
    replication: int

    def run(self, txn: Txn, now_ns: int) -> Done:
        top = _directory(txn, self.place)
        old = find_policy(txn, top.ino)
        scheme = self.scheme or (old.scheme if old else default_scheme(self.domains)) or Scheme(2, 1)
        is_same = old is not None and old.scheme == scheme
        if scheme.width > self.domains and not is_same:
            advice = (
                f"choose a narrower scheme such as {fitting}, or add datanodes on other machines"
                if (fitting := default_scheme(self.domains))
                else "datanodes on one machine count as one. Add datanodes on other machines or, if separate disks "
                "are enough protection, start each datanode with its own DFS_FAILURE_DOMAIN"
            )
            raise InvalidArgument(
                f"{scheme} needs {scheme.width} failure domains, but the cluster has {self.domains}: {advice}"
            )
        replicas, replaces = Demands(txn, self.replication).replicas(top), scheme.parity + 1
        if old is not None and is_same and old.covers(top.replication, self.replication):
            replaces = old.replaces
        elif replicas == REPLICATION_ALL or replicas > replaces:
            if not self.force:
                present = "replicas on all datanodes" if replicas == REPLICATION_ALL else f"{replicas} replicas"
                failures = "1 failure" if scheme.parity == 1 else f"{scheme.parity} failures"
                raise InvalidArgument(
                    f"{scheme} survives {failures}, fewer than the present {present}: pass `--force` to accept that"
                )
            if lock_clock.read(txn).binds_admins:
                raise NotPermitted(
                    f"cannot lower the redundancy while snapshots or S3 versions are locked: {scheme} has too few "
                    "parity shards"
                )
            replaces = top.replication if replicas == REPLICATION_ALL else replicas
        if old is None:
            _make_room(txn)
        after_s = self.after_s if self.after_s is not None else old.after_s if old else AFTER_DEFAULT_S
        txn.put(keys.erasure_policy(top.ino), records.encode(Policy(top.ino, *scheme, after_s, replaces)))
        return Done(top, created=old is None)


class DisableErasure(Operation, frozen=True):
    """Remove a directory's policy. Raises InvalidArgument if it has none of its own."""

    place: ByPath

    def run(self, txn: Txn, now_ns: int) -> Done:
        top = _directory(txn, self.place)
        if find_policy(txn, top.ino) is None:
            above, _ = Demands(txn, REPLICATION_DEFAULT).nearest(top.ino)
            if above is None:
                raise InvalidArgument("erasure coding is not enabled on this directory")
            path = (path_of(txn, above.directory) or b"/").decode("utf-8", "replace")
            raise InvalidArgument(f"this directory inherits erasure coding from {path}: disable it there")
        txn.delete(keys.erasure_policy(top.ino))
        return Done(top)


def _directory(txn: ReadTxn, place: ByPath) -> Attr:
    attr = live_directory(txn, place)
    if find_export(txn, attr.ino) is not None:
        raise Exported("the files of an export are on another machine, so they cannot be erasure-coded")
    return attr


def _make_room(txn: Txn) -> None:
    """Make room for one more policy. Those of removed directories are kept until then, for undelete."""
    policies = list(scan_policies(txn))
    if len(policies) >= POLICIES_MAX:
        removed = next((one for one in policies if path_of(txn, one.directory) is None), None)
        if removed is None:
            raise InvalidArgument(f"{POLICIES_MAX} directories have a policy already: set one on a common parent")
        txn.delete(keys.erasure_policy(removed.directory))
