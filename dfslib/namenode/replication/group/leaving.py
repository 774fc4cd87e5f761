"""Turns a group member's folder back into a single namenode's.

group/       the Raft log; while it names other members, a single namenode does not start here
group.gone   the log after the store has received all of it, while it is being deleted
group.left   a log that an earlier release has renamed before it was applied
"""

from __future__ import annotations

import logging
import shutil
from contextlib import closing
from pathlib import Path
from typing import Final

from dfslib.errors import InputOutput, InvalidArgument
from dfslib.namenode.replication.database.driver import NOTE
from dfslib.namenode.replication.group.directory import LOG, Directory
from dfslib.namenode.replication.log.encoding import decode_writes
from dfslib.namenode.replication.raft.entries import Entries
from dfslib.namenode.replication.raft.log import WITHOUT_LOG, LogFiles, is_begun
from dfslib.namenode.replication.raft.members import present
from dfslib.namenode.store.follower import FollowerStore
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports

log = logging.getLogger("dfs.group")

_LEFT: Final = "group.left"
_GONE: Final = "group.gone"


def require_no_database(folder: Path) -> None:
    """Raise InvalidArgument if the folder belongs to a group whose log is in a database.

    Such a folder is only a cache of that log, and would diverge if it were used without it.
    """
    if (folder / NOTE).exists():
        raise InvalidArgument(
            f"{folder} is a copy of metadata that is stored in a database: start this namenode with DFS_LOG_URL. To "
            f"stop using the database permanently, stop all namenodes, and remove the file {NOTE} from the folder of "
            "the most recent leader"
        )


def leave_group(folder: Path, ports: Ports) -> None:
    """Convert the folder of a group's last member to a single namenode's, by applying and deleting its Raft log.

    Does nothing if there is no such log. Raises InvalidArgument if there are other members, and otherwise as
    `give_up_log`.
    """
    if give_up_log(folder, ports, must_be_alone=True):
        log.warning(event("this namenode has left its group", folder=folder))


def give_up_log(folder: Path, ports: Ports, *, must_be_alone: bool = False) -> bool:
    """Apply the whole Raft log to the store, then delete the log. Return whether there was one.

    The log stays in place until the store durably has all of it, so a failed or interrupted call can be repeated.
    Raises Unavailable if another process has the folder, InputOutput or OSError.
    """
    gone = folder / _GONE
    path = next((path for path in (folder / LOG, folder / _LEFT) if is_begun(path)), None)
    if path is not None:
        # Lock the folder first, because even reading a log repairs its files.
        with closing(FollowerStore(folder, ports.disk, ports.executor)) as store:
            directory = Directory.open(folder, ports.chance, ports.disk)
            files = LogFiles(path, directory.id, ports.disk)
            files.close()
            if must_be_alone and path == directory.log:
                _require_alone(files, directory)
            _complete_store(store, files.entries, folder)
            shutil.rmtree(gone, ignore_errors=True)
            path.rename(gone)  # in one step, because a partly deleted log would look damaged
            ports.disk.sync_directory(folder)
    shutil.rmtree(gone, ignore_errors=True)
    return path is not None


def _require_alone(files: LogFiles, directory: Directory) -> None:
    if files.state.is_damaged:  # the store would lack the lost commits, and their blocks would be deleted
        raise InputOutput(
            "this log is damaged: start this namenode with --id and --peers, so that the others can repair it. "
            + WITHOUT_LOG,
            str(directory.log),
        )
    if others := sorted(one.peer.id for one in present(files.entries.members) if one.name != directory.id):
        raise InvalidArgument(
            f"{directory.path} belongs to a group of namenodes: start this one with --id and --peers. To run it "
            f"alone, first remove the others (dfs namenode remove {others[0]}), or if they are permanently lost: "
            "dfs namenode open --force"
        )


def _complete_store(store: FollowerStore, entries: Entries, folder: Path) -> None:
    """Apply all entries durably, even those not known to be committed: they may have been acknowledged."""
    store.open()
    number = store.history.head.number
    missing = entries.commits_after(number)
    if number < entries.base.number or (missing and missing[0].number != number + 1):
        raise InputOutput(
            f"the metadata ends with commit {number}, and lacks commits from before the start of its log. "
            + WITHOUT_LOG,
            str(folder),
        )
    for entry in missing:
        store.apply(entry.number, decode_writes(entry.data))
    store.flush()
