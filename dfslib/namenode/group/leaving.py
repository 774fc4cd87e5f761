"""How a folder of a group becomes that of a single namenode again.

group/       the log of a member; while it names others, a single namenode does not start here
group.left   the same, given up: what the store lacks of it goes there
group.gone   the same, of which the store has all: it is removed
"""

from __future__ import annotations

import logging
import shutil
from pathlib import Path
from typing import Final

from dfslib.errors import InputOutput, InvalidArgument
from dfslib.namenode.group.directory import LOG, Directory
from dfslib.namenode.log.database.driver import NOTE
from dfslib.namenode.log.encoding import decode_writes
from dfslib.namenode.log.raft.entries import Entries
from dfslib.namenode.log.raft.log import WITHOUT_LOG, LogFiles, is_begun
from dfslib.namenode.log.raft.members import present
from dfslib.namenode.store.follower import FollowerStore
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports

log = logging.getLogger("dfs.group")

_LEFT: Final = "group.left"
_GONE: Final = "group.gone"


def require_no_database(folder: Path) -> None:
    """Raises InvalidArgument where the folder is a copy of what a database has: it would go another way than that."""
    if (folder / NOTE).exists():
        raise InvalidArgument(
            f"{folder} is a copy of metadata that lies in a database: start this namenode with DFS_LOG_URL. To go on "
            f"without the database for good, stop all namenodes, and remove the file {NOTE} from the folder of the one "
            "that has led last"
        )


def leave_group(folder: Path, ports: Ports) -> None:
    """Does nothing where the folder is in no group. Raises InvalidArgument where it is with others, Unavailable where
    another process has it, InputOutput, OSError."""
    if is_begun(group := folder / LOG):
        directory = Directory.open(folder, ports.chance, ports.disk)
        files = _read(group, directory)
        if files.state.is_damaged:  # the store would lack what it has lost, and have the blocks of that deleted
            raise InputOutput(
                "this log is damaged: start this namenode with --id and --peers, and the others give it what it has "
                f"lost. {WITHOUT_LOG}",
                str(group),
            )
        members = present(files.entries.members)
        if others := sorted(one.peer.id for one in members if one.name != directory.id):
            raise InvalidArgument(
                f"{folder} belongs to a group of namenodes: start this one with --id and --peers. To go on with it "
                f"alone, first remove the others (dfs namenode remove {others[0]}), or where they are lost for good: "
                "dfs namenode open --force"
            )
    if give_up_log(folder, ports):
        log.warning(event("this namenode is in no group any more", folder=folder))


def give_up_log(folder: Path, ports: Ports) -> bool:
    """Have the store alone, with all that the log has; whether there was one. Ends the same wherever it is broken off.
    Raises Unavailable where another process has the folder, InputOutput, OSError."""
    group, left, gone = folder / LOG, folder / _LEFT, folder / _GONE
    if is_begun(group):
        group.rename(left)
        ports.disk.sync_directory(folder)
    if is_there := left.exists():
        _complete_store(folder, _read(left, Directory.open(folder, ports.chance, ports.disk)).entries, ports)
        shutil.rmtree(gone, ignore_errors=True)
        left.rename(gone)  # at once: a part of a log is none
        ports.disk.sync_directory(folder)
    shutil.rmtree(gone, ignore_errors=True)
    return is_there


def _read(path: Path, directory: Directory) -> LogFiles:
    """They are closed. Raises InputOutput, OSError."""
    files = LogFiles(path, directory.id, directory.disk)
    files.close()
    return files


def _complete_store(folder: Path, entries: Entries, ports: Ports) -> None:
    """Also with what nobody has said to be there for ever: it may have been acknowledged."""
    store = FollowerStore(folder, ports.disk, ports.executor)
    try:
        store.open()
        for entry in entries.commits_after(store.history.head.number):
            store.apply(entry.number, decode_writes(entry.data))
    finally:
        store.close()
