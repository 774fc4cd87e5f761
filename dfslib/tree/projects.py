"""Projects: directories whose inodes carry the number of the top directory in `Attr.project`, as in XFS.

New inodes inherit the id, and no rename or link may cross a project's border. So the ids of two directories normally
show whether they are in the same project.

While a project is being created or removed, it is *changing*: a background walk (quotas/marking.py) sets the ids
below it. The border is then found by walking up to the top directory, which has the id from the first transaction to
the last. An entry that moves meanwhile is given its id at once, so it cannot escape the walk. No directory of a
changing project is leased, so a mount that runs these rules can trust the ids.

A *shared* file had hard links on both sides of the border before the project was created. It carries the id of one of
the projects in which it has a name.
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.errors import CrossesProjects
from dfslib.model import ROOT, Attr, InodeId
from dfslib.tree import keys, object_index, records
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end

NO_PROJECT: Final = InodeId(0)
PROJECTS_MAX: Final = 10_000
"""A recursive delete and each listing examine all projects. Clients that are not administrators can use up half."""


class Usage(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Sums over the inodes that carry a project's id.

    `bytes` covers all of them. `files` counts those with a name, including the `directories`. The others are the
    `orphans`, which hold `orphan_bytes`.
    """

    bytes: int = 0
    files: int = 0
    directories: int = 0
    orphans: int = 0
    orphan_bytes: int = 0


class Limits(msgspec.Struct, frozen=True, array_like=True):
    """A quota that is not in force."""

    max_bytes: int | None = None
    max_files: int | None = None


class ProjectRecord(msgspec.Struct, frozen=True, array_like=True):
    """A project's usage and quota. A limit of None is no limit. `shared` counts the shared files with a name in it.

    `postponed` is the quota of a project that is being restored from a snapshot (snapshots/restored_projects.py).
    `charged_bytes` is the data in snapshots that counts towards the quota, as last measured (space/charges.py).
    `version_bytes` is the data in the noncurrent versions of its buckets.
    """

    usage: Usage = Usage()
    max_bytes: int | None = None
    max_files: int | None = None
    shared: int = 0
    postponed: Limits | None = None
    charged_bytes: int = 0
    version_bytes: int = 0

    @property
    def used_bytes(self) -> int:
        """The bytes that count towards the quota."""
        return self.usage.bytes + self.charged_bytes + self.version_bytes


class Phase(enum.IntEnum):
    """What the walk of a changing project does."""

    MARKING = 1
    REMOVING = 2


_decode_record: Final = msgspec.msgpack.Decoder(ProjectRecord).decode
_decode_phase: Final = msgspec.msgpack.Decoder(Phase).decode
_decode_ids: Final = msgspec.msgpack.Decoder(frozenset[InodeId]).decode
_decode_count: Final = msgspec.msgpack.Decoder(int).decode


def count_projects(txn: ReadTxn) -> int:
    data = txn.get(keys.PROJECT_COUNT)
    return 0 if data is None else _decode_count(data)


def find_project(txn: ReadTxn, project: InodeId) -> ProjectRecord | None:
    data = txn.get(keys.project(project))
    return None if data is None else _decode_record(data)


def scan_projects(txn: ReadTxn) -> Iterator[tuple[InodeId, ProjectRecord]]:
    for key, data in txn.scan(keys.PROJECTS, prefix_end(keys.PROJECTS)):
        yield InodeId(keys.state_id(key)), _decode_record(data)


def put_project(txn: Txn, project: InodeId, record: ProjectRecord) -> None:
    if txn.get(keys.project(project)) is None:
        txn.put(keys.PROJECT_COUNT, records.encode(count_projects(txn) + 1))
    txn.put(keys.project(project), records.encode(record))


def delete_project(txn: Txn, project: InodeId) -> None:
    """Delete a project's record, grants and upload targets. If it was changing, the background walk still finishes."""
    if find_project(txn, project) is None:
        return
    txn.delete(keys.project(project))
    for prefix in (keys.grants(project), keys.upload_targets(project)):
        for key, _ in txn.scan(prefix, prefix_end(prefix)):
            txn.delete(key)
    if left := count_projects(txn) - 1:
        txn.put(keys.PROJECT_COUNT, records.encode(left))
    else:
        txn.delete(keys.PROJECT_COUNT)


def find_phase(txn: ReadTxn, project: InodeId) -> Phase | None:
    """Return the phase of a changing project, or None."""
    data = txn.get(keys.phase(project))
    return None if data is None else _decode_phase(data)


def limits_of(txn: ReadTxn, directory: InodeId) -> Limits | None:
    """Return the quota that a restored copy of a directory would get, or None if it is no project."""
    if (record := find_project(txn, directory)) is None or find_phase(txn, directory) is Phase.REMOVING:
        return None
    return record.postponed or Limits(record.max_bytes, record.max_files)


def first_changing(txn: ReadTxn, after: int = 0) -> InodeId | None:
    """Return the changing project with the lowest id above `after`, or None."""
    found = next(txn.scan(keys.phase(InodeId(after + 1)), prefix_end(keys.CHANGING)), None)
    return None if found is None else InodeId(keys.state_id(found[0]))


def _any_changing(txn: ReadTxn) -> bool:
    return txn.get(keys.CHANGING) is not None


def begin_change(txn: Txn, project: InodeId, phase: Phase) -> None:
    txn.put(keys.CHANGING, b"")
    txn.put(keys.phase(project), records.encode(phase))
    txn.put(keys.unmarked(project, project), b"")


def end_change(txn: Txn, project: InodeId) -> None:
    txn.delete(keys.phase(project))
    if first_changing(txn) is None:
        txn.delete(keys.CHANGING)


def scan_orphans(txn: ReadTxn, project: InodeId) -> Iterator[Attr]:
    """Yield the project's files that have no name."""
    for number, _ in records.scan_state(txn, keys.ORPHANS):
        if (attr := records.named_attr(txn, InodeId(number))).project == project:
            yield attr


def is_complete(txn: ReadTxn, project: InodeId) -> bool:
    """Return whether every inode below the project's directory carries its id, and no name outside refers to one.

    Once that is true, it stays true until the project is removed.
    """
    record = find_project(txn, project)
    return record is not None and not record.shared and find_phase(txn, project) is None


def enclosing(txn: ReadTxn, directory: Attr) -> InodeId:
    """Return the project whose border encloses a directory, or NO_PROJECT, whatever id the directory carries now."""
    while directory.project != directory.ino and directory.ino != ROOT:
        parent = None if txn.get(keys.detached(directory.ino)) is not None else records.find_attr(txn, directory.parent)
        if parent is None:  # a detached tree has no border but its ids
            break
        directory = parent
    return directory.project


def paying(txn: ReadTxn, bucket: InodeId, project: InodeId) -> InodeId:
    """Return the project that is charged for the versions in a bucket whose files had the id `project`."""
    directory = records.find_attr(txn, bucket)
    if directory is not None and (outer := enclosing(txn, directory)):
        return outer
    return project if project and object_index.enclosing(txn, project) == bucket else NO_PROJECT


def count_version_bytes(txn: ReadTxn) -> Counter[InodeId]:
    """Return what `ProjectRecord.version_bytes` must be for each project."""
    found = Counter[InodeId]()
    for bucket, project, size_bytes in object_index.scan_charges(txn):
        found[paying(txn, bucket, project)] += size_bytes
    return found


def is_changing(txn: ReadTxn, directory: Attr) -> bool:
    """Return whether a directory is in a project that is being created or removed."""
    return _any_changing(txn) and find_phase(txn, enclosing(txn, directory)) is not None


def inherited(txn: ReadTxn, directory: Attr) -> InodeId:
    """Return the id of a new entry in a directory. If the walk has not reached the directory yet, it corrects that."""
    return directory.project and _id_in(txn, directory.project)


def wanted(txn: ReadTxn, directory: Attr) -> InodeId:
    """Return the id that the entries of a directory have once no project is changing."""
    if not _any_changing(txn):
        return directory.project
    return _id_in(txn, enclosing(txn, directory))


def _id_in(txn: ReadTxn, project: InodeId) -> InodeId:
    return NO_PROJECT if find_phase(txn, project) is Phase.REMOVING else project


def require_same_project(txn: ReadTxn, source: InodeId, target: InodeId) -> None:
    """Raise CrossesProjects unless an entry may move between these directories."""
    if source == target:
        return
    one, other = records.get_directory(txn, source), records.get_directory(txn, target)
    if enclosing(txn, one) != enclosing(txn, other) if _any_changing(txn) else one.project != other.project:
        raise CrossesProjects("cannot rename across the border of a project: copy and delete instead, as mv does")


def for_link(txn: ReadTxn, file: Attr, directory: Attr) -> Attr:
    """Return a file's attributes with the id that it has once it is linked in a directory. Raises CrossesProjects.

    A file that has neither a name nor a project joins that of the directory.
    """
    if not file.nlink:
        project = wanted(txn, directory)
        if file.project in (NO_PROJECT, project, directory.project):
            return replace(file, project=project)
    elif not _any_changing(txn):
        if file.project == directory.project:
            return file
    elif enclosing(txn, directory) in _homes(txn, file):
        return file
    raise CrossesProjects("cannot create a hard link across the border of a project: copy the file instead")


def after_move(txn: Txn, attr: Attr, parent: InodeId) -> Attr:
    """Give an inode that has just got a name in `parent` its id, if a project is changing. Return its attributes."""
    if not _any_changing(txn):
        return attr
    return assign(txn, attr, wanted(txn, records.get_directory(txn, parent)))


def before_detach(txn: Txn, directory: InodeId, parent: InodeId) -> None:
    """Give a directory its id before it is removed recursively. Nothing else will show which project it was in."""
    if _any_changing(txn):
        after_move(txn, records.get_attr(txn, directory), parent)


def assign(txn: Txn, attr: Attr, project: InodeId) -> Attr:
    """Give an inode the id that is wanted in its directory, and queue it for the walk if it is a directory."""
    if attr.project == attr.ino:
        return attr
    if not attr.is_dir and attr.nlink > 1:
        is_done = project in (attr.project, *_sharing(txn, attr.ino))  # so that not every name reads all the others
        return attr if is_done else _assign_linked(txn, attr)
    if attr.project == project:
        return attr
    if attr.is_dir and find_phase(txn, changing := project or attr.project) is not None:
        txn.put(keys.unmarked(changing, attr.ino), b"")
    attr = replace(attr, project=project)
    records.put_attr(txn, attr)
    return attr


def after_unlink(txn: Txn, file: Attr) -> None:
    """Update a file that had several names and has just lost one: it may have left a project."""
    if file.project and txn.get(keys.shared(file.ino)) is not None:
        _assign_linked(txn, file)


def scan_shared(txn: ReadTxn) -> Iterator[tuple[InodeId, frozenset[InodeId]]]:
    """Yield each shared file with the projects in which it has a name."""
    for key, data in txn.scan(keys.SHARED, prefix_end(keys.SHARED)):
        yield InodeId(keys.state_id(key)), _decode_ids(data)


def _sharing(txn: ReadTxn, file: InodeId) -> frozenset[InodeId]:
    data = txn.get(keys.shared(file))
    return frozenset() if data is None else _decode_ids(data)


def _homes(txn: ReadTxn, file: Attr) -> set[InodeId]:
    """Return the projects in which a file has a name, and NO_PROJECT if it has one outside all projects."""
    parents = {parent for parent, _ in records.scan_names(txn, file.ino)}
    return {enclosing(txn, records.get_directory(txn, parent)) for parent in parents}


def _assign_linked(txn: Txn, file: Attr) -> Attr:
    """Set the id of a file from all of its names, and record whether it is shared."""
    homes = {_id_in(txn, one) if find_project(txn, one) is not None else NO_PROJECT for one in _homes(txn, file)}
    projects = homes - {NO_PROJECT}
    before, after = _sharing(txn, file.ino), projects if len(homes) > 1 else set()
    for project in sorted(before ^ after):
        if (record := find_project(txn, project)) is not None:
            put_project(txn, project, replace(record, shared=record.shared + (1 if project in after else -1)))
    if after:
        txn.put(keys.shared(file.ino), records.encode(sorted(after)))
    elif before:
        txn.delete(keys.shared(file.ino))
    if (project := file.project if file.project in projects else min(projects, default=NO_PROJECT)) != file.project:
        file = replace(file, project=project)
        records.put_attr(txn, file)
    return file
