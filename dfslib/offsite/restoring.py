"""Restores from a backup: a whole cluster with its configuration, or one path."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Sequence
from pathlib import Path

import msgspec

from dfslib.client.administration import admin_request
from dfslib.client.bodies import Body
from dfslib.client.namenode import HttpNameNode
from dfslib.client.results import Result
from dfslib.errors import InvalidArgument
from dfslib.offsite.repository import FILES, Backup, Repository
from dfslib.offsite.workspace import Workspace
from dfslib.runtime import logins
from dfslib.runtime.clocks import format_utc
from dfslib.wire import config_file, routes
from dfslib.wire.offsite import OffsiteBody, Rebuild


class RestoredBackup(Result, frozen=True):
    """The number and size of the entries that were restored from `backup`, and the settings that were `skipped`."""

    backup: Backup
    entries: int = 0
    bytes: int = 0
    skipped: tuple[str, ...] = ()


def choose(backups: Sequence[Backup], wanted: str | None, cluster: str) -> Backup:
    """Return the backup whose id begins with `wanted`, or else the newest complete one. Raises OSError.

    The backups of `cluster` are preferred. The user must choose among those of several other clusters, and if the
    newest has no files: a runner backs up a new or emptied cluster before anybody restores it.
    """
    if wanted is not None:
        prefix = wanted.strip().lower()
        found = [one for one in backups if prefix and one.id.startswith(prefix)]
        if len(found) != 1:
            count = "several backups" if found else "no backup"
            raise OSError(errno.EINVAL, f"the id {wanted!r} matches {count}: see `dfs offsite ls REPOSITORY`")
        return found[0]
    newest = {one.cluster: one for one in backups if one.complete}
    if not newest:
        advice = "choose an incomplete one with --backup" if backups else "check its address"
        raise OSError(errno.ENOENT, f"the repository has no complete backup of a DFS cluster: {advice}")
    problem = "the repository has backups of several clusters"
    filled = {one.cluster: one for one in backups if one.complete and one.files}
    if cluster in newest or len(newest) == 1:
        chosen = newest.get(cluster) or next(iter(newest.values()))
        if chosen.files or not filled:
            return chosen
        problem = f"the newest backup, {chosen.id[:8]}, has no files"
    offered = (newest | filled).values()
    choices = "; ".join(f"{one.id[:8]} of {format_utc(one.time_ns)} ({one.files} files)" for one in offered)
    raise OSError(errno.EINVAL, f"{problem}: choose with --backup: {choices}")


def unfinished_rebuild(namenode: HttpNameNode) -> Rebuild | None:
    return namenode.transport.call(admin_request("GET", routes.OFFSITE), OffsiteBody).rebuild


def end_rebuild(namenode: HttpNameNode) -> None:
    namenode.transport.send(admin_request("DELETE", routes.OFFSITE_REBUILD))


def rebuild(
    namenode: HttpNameNode, repository: Repository, backup: Backup, workspace: Workspace, mount_arguments: Sequence[str]
) -> RestoredBackup:
    """Rebuild a cluster that has no files, or continue such a rebuild.

    The namenode's mark says which backup it is from and whether the files are done. Every step can be repeated.
    The mark stays if a setting was skipped, so that it can be imported once the cause is removed.
    """

    def mark(*, has_files: bool) -> Rebuild:
        body = Body(msgspec.json.encode(Rebuild(backup=backup.id, has_files=has_files)))
        return namenode.transport.call(admin_request("PUT", routes.OFFSITE_REBUILD, body=body), Rebuild)

    entries = size = 0
    with workspace.config_file() as config:
        repository.read_config(backup, config)
        config.flush()
        has_files = mark(has_files=False).has_files
        if namenode.whoami().status == "open" and _requires_tokens(Path(config.name)):
            _log_in(namenode)
        if not has_files:
            namenode.import_config(config.name, stage="before")  # the later stage reports what this one skips
            with workspace.mounted(namenode.transport, "/", mount_arguments):
                entries, size = repository.restore(backup, "/", FILES, workspace.path)
            mark(has_files=True)
        imported = namenode.import_config(config.name, stage="after")
    if not imported.skipped_count:
        end_rebuild(namenode)
    unnamed = imported.skipped_count - len(imported.skipped)
    return RestoredBackup(backup, entries, size, (*imported.skipped, *([f"{unnamed} more"] if unnamed else [])))


def _requires_tokens(config: Path) -> bool:
    try:
        return config_file.parse(config.read_bytes()).requires_tokens
    except InvalidArgument as error:
        raise OSError(errno.EINVAL, f"cannot read the configuration in the backup: {error.message}") from None


def _log_in(namenode: HttpNameNode) -> None:
    """Create and store an admin token in an open cluster, which the restored tokens would close to this client."""
    token = namenode.create_token(rights="admin", name="rebuild").token
    namenode.transport.use_token(token)
    logins.store(namenode.transport.urls, logins.Login(token, is_admin=True))


def restore_path(
    namenode: HttpNameNode, repository: Repository, backup: Backup, workspace: Workspace,
    mount_arguments: Sequence[str], *, path: str, into: str | None, force: bool,
) -> RestoredBackup:  # fmt: skip
    """Restore the entry at `path` into the directory `into`, by default its old one.

    The parents that it had may have kept others out. So missing ones return with their owners and modes, and a new
    `into` is private.
    """
    parent, _, name = (path := _normalized(path)).rpartition("/")
    if not name:
        raise OSError(errno.EINVAL, "give a path below the root; without a path, the whole cluster is rebuilt")
    if not repository.has(backup, path):
        raise FileNotFoundError(errno.ENOENT, f"the backup {backup.id[:8]} does not have this path", path)
    directory = parent if into is None else _normalized(into)
    if not force and namenode.operations.find(f"{directory}/{name}", follow=False) is not None:
        advice = "it exists: restore into another directory with --into, or overwrite its files with --force"
        raise FileExistsError(errno.EEXIST, advice, f"{directory}/{name}")
    if into is None:
        directory = parent = _existing_part(namenode, parent)
    elif directory:
        namenode.makedirs(directory, mode=0o700, exist_ok=True)
    with workspace.mounted(namenode.transport, directory or "/", mount_arguments) as target:
        return RestoredBackup(backup, *repository.restore(backup, f"/{FILES}{parent}", path[len(parent) + 1 :], target))


def _existing_part(namenode: HttpNameNode, directory: str) -> str:
    """Return the longest beginning of a path that exists. A symbolic link in it could lead to another user's files."""
    existing = ""
    for name in directory.split("/")[1:]:
        if (found := namenode.operations.find(f"{existing}/{name}", follow=False)) is None:
            break
        existing += f"/{name}"
        if not stat.S_ISDIR(found.st_mode):
            raise NotADirectoryError(errno.ENOTDIR, "it is no longer a directory: choose one with --into", existing)
    return existing


def _normalized(path: str) -> str:
    """Return an absolute path without a final slash, which is empty for the root."""
    names = [name for name in os.fsdecode(path).split("/") if name not in ("", ".")]
    if ".." in names:
        raise OSError(errno.EINVAL, "give the path without '..'", path)
    return "".join(f"/{name}" for name in names)
