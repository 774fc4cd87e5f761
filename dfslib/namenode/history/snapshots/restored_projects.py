"""Remembers the quota of a deleted project, and gives it to the directory that a restore puts in its place.

Snapshots do not contain projects or quotas. The last quota is kept for as long as history has the directory.
It takes effect only when the restored directory is complete, because a project can hold more than its quota.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.errors import NoSpace
from dfslib.model import Attr, InodeId
from dfslib.tree import keys, projects, records, versions
from dfslib.tree.projects import PROJECTS_MAX, Limits, ProjectRecord
from dfslib.tree.transactions.engine import ReadTxn, Txn

_decode_limits: Final = msgspec.msgpack.Decoder(Limits).decode


def remember(txn: Txn, project: InodeId) -> None:
    """Keep the quota of a project whose directory this transaction has deleted."""
    if (limits := _limits(txn.initial, project)) is not None:
        txn.put(keys.deleted_project(project), records.encode(limits))


def revive(txn: Txn, original: InodeId, made: Attr) -> Attr:
    """Make a new, empty directory a project if the directory `original` is or was one. Raises NoSpace."""
    if (limits := _limits(txn, original)) is None or projects.enclosing(txn, made):
        return made
    if (count := projects.count_projects(txn)) >= PROJECTS_MAX // 2:
        raise NoSpace(f"cannot restore a project, because the cluster has {count}: restore it to another path")
    made = replace(made, project=made.ino)
    records.put_attr(txn, made)
    projects.put_project(txn, made.ino, ProjectRecord(postponed=limits))
    return made


def is_postponed(txn: ReadTxn, directory: InodeId) -> bool:
    record = projects.find_project(txn, directory)
    return record is not None and record.postponed is not None


def enforce(txn: Txn, directory: InodeId) -> None:
    """Put a directory's postponed quota into force, if it has one."""
    if (record := projects.find_project(txn, directory)) is not None and (due := record.postponed) is not None:
        projects.put_project(
            txn, directory, replace(record, max_bytes=due.max_bytes, max_files=due.max_files, postponed=None)
        )


def _limits(txn: ReadTxn, directory: InodeId) -> Limits | None:
    """Return the quota of a present or deleted project, or None for a plain directory."""
    if projects.find_project(txn, directory) is not None:
        return projects.limits_of(txn, directory)
    if (data := txn.get(keys.deleted_project(directory))) is not None:
        return _decode_limits(data)
    return None if (version := versions.find(txn, directory)) is None else version.quota
