"""Checks the projects' usage counters, and the project id of every inode (projects.py)."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator

from dfslib.model import FIRST_SNAPSHOT_INODE, Attr, InodeId
from dfslib.tree import keys, projects, records
from dfslib.tree.fsck.problem import Problem
from dfslib.tree.lookup import is_in_tree
from dfslib.tree.projects import NO_PROJECT, Usage
from dfslib.tree.quotas import plus
from dfslib.tree.transactions.engine import ReadTxn, prefix_end


def check_projects(txn: ReadTxn, *, has_ids: bool = True) -> Iterator[Problem]:
    """Yield the violated invariants of projects. The tree itself must be intact: this follows parent links.

    Without `has_ids`, the caller has seen that no inode is in a project, and none is read again.
    """
    known = dict(projects.scan_projects(txn))
    if len(known) != (count := projects.count_projects(txn)):
        yield Problem(f"the stored number of projects is {count}, but there are {len(known)}")
    if (txn.get(keys.CHANGING) is None) != (projects.first_changing(txn) is None):
        yield Problem("the flag for changing projects does not match their list")
    shared = dict(projects.scan_shared(txn))
    usages: defaultdict[InodeId, Usage] = defaultdict(Usage)
    for attr in records.scan_attrs(txn) if has_ids else ():
        if attr.project and attr.ino < FIRST_SNAPSHOT_INODE:
            usages[attr.project] = plus(usages[attr.project], attr)
            if attr.project == attr.ino and attr.ino not in known:
                yield Problem("directory has its own project id, but no project record", attr.ino)
    sharing = Counter(project for homes in shared.values() for project in homes)
    version_bytes = projects.count_version_bytes(txn)
    for project, record in known.items():
        top = records.find_attr(txn, project)
        if top is None or not top.is_dir or top.project != project:
            yield Problem("a project's directory is missing or lacks its id", project)
        if record.usage != usages[project]:
            yield Problem(f"project records {record.usage}, but its inodes add up to {usages[project]}", project)
        if record.version_bytes != version_bytes[project]:
            yield Problem(
                f"project has {version_bytes[project]} bytes of versions, not {record.version_bytes}", project
            )
        if record.shared != sharing[project]:
            yield Problem(f"project records {record.shared} shared files, but {sharing[project]} are listed", project)
    for ino in shared:
        if (file := records.find_attr(txn, ino)) is None or file.nlink < 2 or file.project not in shared[ino]:
            yield Problem("inode is listed as shared by projects, but has no such links", ino)
    for key, _ in txn.scan(keys.GRANTS, prefix_end(keys.GRANTS)):
        project, session = keys.grant_of(key)
        if project not in known or txn.get(keys.session(session)) is None:
            yield Problem("a quota grant belongs to a missing project or session", project)
    for key, _ in txn.scan(keys.UPLOAD_TARGETS, prefix_end(keys.UPLOAD_TARGETS)):
        if txn.get(keys.upload(ino := InodeId(keys.last_number(key)))) is None:
            yield Problem("a project lists the target of an upload that has ended", ino)
    if usages:
        yield from _check_entries(txn, shared)


def _check_entries(txn: ReadTxn, shared: dict[InodeId, frozenset[InodeId]]) -> Iterator[Problem]:
    """Check that each entry has the id of its directory, except in changing projects and removed trees."""
    for parent, name, dentry in records.scan_all_dentries(txn):
        directory, attr = records.get_attr(txn, parent), records.get_attr(txn, dentry.ino)
        if attr.project == attr.ino:
            is_right = directory.project == NO_PROJECT
        elif attr.ino in shared:
            is_right = directory.project == NO_PROJECT or directory.project in shared[attr.ino]
        else:
            is_right = attr.project == directory.project
        if not is_right and is_in_tree(txn, parent) and not _is_changing(txn, directory, attr):
            yield Problem(
                f"entry {name!r} of inode {parent} has project id {attr.project}, but its directory has "
                f"{directory.project}",
                attr.ino,
            )


def _is_changing(txn: ReadTxn, directory: Attr, entry: Attr) -> bool:
    return projects.is_changing(txn, directory) or any(
        projects.find_phase(txn, one.project) is not None for one in (directory, entry)
    )
