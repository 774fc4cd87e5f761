"""The requests about the cluster rather than its files, one method each: its state, and what operators tell it.

Every method raises OSError, with the namenode's own words where they say more than the errno, and ConnectionError
where the namenode does not answer in time.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING

from dfslib.client.bodies import LocalFile
from dfslib.client.operations import query
from dfslib.client.parallel import Progress
from dfslib.client.results import (
    BackupInfo,
    ClusterStatus,
    DiskUsage,
    Health,
    NamenodeInfo,
    UpgradeStatus,
    backup_of_body,
    health_of_body,
    status_of_body,
    upgrade_of_body,
    usage_of_body,
)
from dfslib.client.transport import LONG_ANSWER_S, HttpRequest, NoAnswer, Repeat, Transport
from dfslib.errors import DfsError
from dfslib.wire import messages, routes

if TYPE_CHECKING:
    from dfslib.client.balance import Balance
    from dfslib.client.members import MemberInfo
    from dfslib.client.mounts import MountInfo
    from dfslib.client.remote_paths import RemotePath
    from dfslib.client.tokens import NewToken, TokenInfo
    from dfslib.client.traffic import Traffic


class Administration:
    """What operators ask of the namenode behind `transport`."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport

    def ping_alive(self) -> bool:
        """Whether the namenode is able to serve, asked once; raises nothing."""
        for server in self.transport.urls:
            with contextlib.suppress(DfsError, NoAnswer):
                if self.transport.attempt(HttpRequest("GET", routes.HEALTHZ), server).status == 200:
                    return True
        return False

    def status(self) -> ClusterStatus:
        """The cluster and its datanodes."""
        return self._cluster(HttpRequest("GET", routes.CLUSTER))

    def df(self) -> DiskUsage:
        """Capacity and use of the cluster, in bytes."""
        answer = self.transport.send(HttpRequest("GET", routes.CLUSTER_DF))
        return usage_of_body(self.transport.decode(answer, messages.DfBody))

    def balance(self) -> Balance:
        """Return the plan and the progress of rebalancing, which runs by itself."""
        from dfslib.client import balance  # few programs need it, as `backup`

        return balance.balance(self.transport)

    def fsck(self) -> Health:
        """Verify the metadata and count the copies of every block."""
        answer = self.transport.send(HttpRequest("GET", routes.CLUSTER_FSCK, answer_timeout_s=LONG_ANSWER_S))
        return health_of_body(self.transport.decode(answer, messages.FsckBody))

    def traffic(self) -> Traffic:
        """Return requests and bytes by token and by mount. Raises PermissionError for a scoped token."""
        from dfslib.client import traffic  # few programs need it

        return traffic.traffic(self.transport)

    def mounts(self) -> list[MountInfo]:
        """Who has the tree mounted or may come back: first mounts that have lost something, then those that are there.

        Raises PermissionError where the token is not for all of the tree.
        """
        from dfslib.client import mounts  # few programs need it, as `backup`

        return mounts.mounts(self.transport)

    def evict(self, mount: str) -> None:
        """End a mount's session, so that others stop waiting for its directories and locks. `mount`: its name in
        `mounts`. Raises FileNotFoundError if no mount has that name."""
        target = f"{routes.CLUSTER_EVICT}?{query(mount=mount)}"
        done = frozenset({"ENOENT"})
        self.transport.send(HttpRequest("POST", target, filename=mount, own_words=True, done_codes=done))

    def drain(self, node: str, cancel: bool = False) -> ClusterStatus:
        """Have a datanode's blocks copied elsewhere, so that it can be taken away; with `cancel` take that back.

        `node`: its id, the beginning of it, or its URL. In the answers its `to_move` falls to 0 when it can be
        taken away. Raises FileNotFoundError for a datanode that is not known.
        """
        target = f"{routes.CLUSTER_DRAIN}?{query(node=node, cancel=cancel)}"
        return self._cluster(HttpRequest("POST", target, filename=node, own_words=True))

    def forget(self, node: str) -> None:
        """Strike a datanode that is gone for good. Raises FileNotFoundError, and OSError(EINVAL) where it is there."""
        target = f"{routes.CLUSTER_FORGET}?{query(node=node)}"
        done = frozenset({"ENOENT"})
        self.transport.send(HttpRequest("POST", target, filename=node, own_words=True, done_codes=done))

    def datanodes(self) -> list[MemberInfo]:
        """All datanodes with their keys, those that wait to be let in, and those that are kept out."""
        from dfslib.client import members  # few programs need it, as `backup`

        return members.members(self.transport)

    def approve(self, node: str) -> list[MemberInfo]:
        """Let a datanode in that waits. `node`: its id, the beginning of it, or its address. Raises FileNotFoundError
        where none waits."""
        from dfslib.client import members

        return members.approve(self.transport, node)

    def revoke(self, node: str, *, force: bool = False) -> list[MemberInfo]:
        """Keep a datanode out from now on, whatever it has and though it runs. Its blocks are copied from others.

        Raises OSError(EINVAL) where it has the last copy of something, unless `force`; FileNotFoundError.
        """
        from dfslib.client import members

        return members.revoke(self.transport, node, force=force)

    def namenodes(self) -> list[NamenodeInfo]:
        """The namenodes of the group, with who leads and how far each is; none where there is a single one."""
        from dfslib.client import group

        return group.namenodes(self.transport)

    def add_namenode(self, number: int, url: str) -> list[NamenodeInfo]:
        """Take a namenode into the group, which runs with an empty folder. `url`: where the others reach it.

        Raises OSError(EINVAL) where it cannot be added, ConnectionError where it does not answer."""
        from dfslib.client import group

        return group.add(self.transport, number, url)

    def remove_namenode(self, number: int) -> list[NamenodeInfo]:
        """Have a namenode belong to the group no more: its process ends, if it runs. Returns the others; as they were
        before, where this client's only address answers no more. Raises FileNotFoundError, OSError(EINVAL) where it is
        the last one."""
        from dfslib.client import group

        return group.remove(self.transport, number)

    def transfer_leadership(self, number: int) -> list[NamenodeInfo]:
        """Have this namenode lead the group. Where the one that was asked has led, wait until it takes part again.
        Raises OSError(EINVAL) where it is none that could."""
        from dfslib.client import group

        return group.transfer(self.transport, number)

    def release(self) -> ClusterStatus:
        """End the time after a restore in which nothing is deleted from the datanodes."""
        return self._cluster(HttpRequest("POST", routes.CLUSTER_RELEASE, own_words=True))

    def backup(self, file: LocalFile, *, force: bool = False, progress: Progress | None = None) -> BackupInfo:
        """Store all of the metadata, of one moment, as a file that `restore` takes: names, attributes, where the blocks
        are. It holds no contents of files, but for small ones of the last second.

        `file`: a local path, where it appears once it is whole and right, or a binary file to write it to. Raises
        FileExistsError where there is something already, unless `force`.
        """
        from dfslib.client.backups import save  # few programs need it, and all begin with reading this file

        return save(self.transport, file, progress, force=force)

    def check_backup(self, file: LocalFile) -> BackupInfo:
        """What a restore of `file` would bring, and what it lacks of what the datanodes have. Changes nothing.

        Raises as `restore` does.
        """
        from dfslib.client.backups import send

        answer = send(self.transport, routes.CLUSTER_BACKUP_CHECK, file, Repeat.ALWAYS)
        return backup_of_body(self.transport.decode(answer, messages.BackupBody))

    def restore(
        self, source: str | None = None, *, file: LocalFile | None = None, older: bool = False
    ) -> ClusterStatus:
        """Have an empty namenode take over the metadata that datanodes keep, the latest, or that of `source` (a URL).

        With `file`, a path or a binary file, it takes that backup: only with `older` also where datanodes were brought
        changes that it lacks. Raises OSError(EINVAL), and changes nothing, where the namenode has metadata, or the file
        is damaged or another cluster's.

        What it was restored to, and that nothing is deleted before `release`, is in the answer's `metadata`.
        """
        if file is not None:
            if source is not None:
                raise ValueError("metadata is restored from a datanode or from a file, not from both")
            from dfslib.client.backups import send

            target = f"{routes.CLUSTER_BACKUP}?older=true" if older else routes.CLUSTER_BACKUP
            return status_of_body(
                self.transport.decode(send(self.transport, target, file, Repeat.UNCHANGED), messages.ClusterBody)
            )
        text = query(**{"from": source})
        target = f"{routes.CLUSTER_RESTORE}?{text}" if text else routes.CLUSTER_RESTORE
        request = HttpRequest(
            "POST", target, repeat=Repeat.UNCHANGED, own_words=True, answer_timeout_s=LONG_ANSWER_S, filename=source
        )
        return self._cluster(request)

    def open_metadata(self, *, force: bool = False) -> ClusterStatus:
        """Have a namenode that waits for datanodes serve the metadata that it has; does nothing where it does already.

        With `force` its metadata is taken for the newest whatever datanodes have. Without, raises ConnectionError where
        half of them have not shown within the timeout that it is. Raises OSError(EINVAL) where there is none.
        """
        target = f"{routes.CLUSTER_OPEN}?force=true" if force else routes.CLUSTER_OPEN
        return self._cluster(HttpRequest("POST", target, own_words=True))

    def upgrade_status(self) -> UpgradeStatus:
        """Which version the namenode, each datanode and each mount runs."""
        answer = self.transport.send(HttpRequest("GET", routes.CLUSTER_UPGRADE))
        return upgrade_of_body(self.transport.decode(answer, messages.UpgradeBody))

    def tokens(self) -> list[TokenInfo]:
        """The tokens of the cluster's clients, without what they open."""
        from dfslib.client import tokens  # few programs need it, as `backup`

        return tokens.existing(self.transport)

    def create_token(
        self, path: RemotePath = "/", rights: str = "rw", *, ttl_s: int | None = None, name: str = "",
        uid: int | None = None, gid: int | None = None, groups: Sequence[int] = (),
    ) -> NewToken:  # fmt: skip
        """Make a token for the directory `path` and all below it: `ro` to read, `rw` to change files too, or `admin`
        for everything. `ttl_s`: seconds for which it is good; None: until it is revoked. `uid`: the user as whom its
        owner acts, for whom owners and modes hold; None: root. `gid`: his group, with the same number unless given.

        From the first one on every client needs one.
        """
        from dfslib.client import tokens

        return tokens.create(self.transport, path, rights, ttl_s, name, uid, gid, groups)

    def revoke_token(self, token_id: str | None = None, *, path: RemotePath | None = None) -> list[TokenInfo]:
        """Revoke a token by its id, or all for a directory; those that are left. Raises FileNotFoundError."""
        from dfslib.client import tokens

        if (token_id is None) == (path is None):
            raise ValueError("a token is revoked by its id, or all of a path are")
        return tokens.revoke(self.transport, token_id, path)

    def _cluster(self, request: HttpRequest) -> ClusterStatus:
        return status_of_body(self.transport.decode(self.transport.send(request), messages.ClusterBody))
