"""Administrative requests: read the cluster's state, and manage nodes, backups and tokens.

Methods raise OSError, with the namenode's message if it says more than the errno, and ConnectionError if the namenode
does not respond in time.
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
    from dfslib.client.buckets import BucketInfo
    from dfslib.client.erasure import ErasurePolicy, ErasureStatus
    from dfslib.client.members import MemberInfo
    from dfslib.client.mounts import MountInfo
    from dfslib.client.projects import Limit, ProjectInfo
    from dfslib.client.remote_paths import RemotePath
    from dfslib.client.shares import NewShare, ShareInfo
    from dfslib.client.tokens import NewS3Key, NewToken, TokenInfo
    from dfslib.client.traffic import Traffic


class Administration:
    """The administrative methods of `HttpNameNode`."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport

    def ping_alive(self) -> bool:
        """Return whether a namenode can serve requests. Tries each URL once and never raises."""
        for server in self.transport.urls:
            with contextlib.suppress(DfsError, NoAnswer):
                if self.transport.attempt(HttpRequest("GET", routes.HEALTHZ), server).status == 200:
                    return True
        return False

    def status(self) -> ClusterStatus:
        """Return the state of the cluster and its datanodes."""
        return self._cluster(HttpRequest("GET", routes.CLUSTER))

    def df(self) -> DiskUsage:
        """Return the cluster's capacity and usage in bytes."""
        answer = self.transport.send(HttpRequest("GET", routes.CLUSTER_DF))
        return usage_of_body(self.transport.decode(answer, messages.DfBody))

    def projects(self, path: RemotePath = "/") -> list[ProjectInfo]:
        """Return the project that contains `path`, or else the projects below it, sorted by path."""
        from dfslib.client import projects  # imported on demand, for a fast start

        return projects.existing(self.transport, path)

    def project_of(self, path: RemotePath, *, flush: bool = False) -> ProjectInfo | None:
        """Return the project that contains `path`, or None.

        With `flush`, its usage reflects the changes that mounts have queued below `path`, and recursive deletes.
        """
        from dfslib.client import projects

        return next(iter(projects.existing(self.transport, path, containing=True, flush=flush)), None)

    def create_project(self, path: RemotePath, *, parents: bool = False) -> ProjectInfo:
        """Make a directory a project, and with `parents` create it if it is missing. Needs an admin token.

        Its existing files are counted in the background, while the result's `state` is `marking`.
        """
        from dfslib.client import projects

        return projects.change(self.transport, "PUT", routes.PROJECTS, path, parents=parents)

    def mkdir_project(
        self, path: RemotePath, max_bytes: int | None = None, max_files: int | None = None
    ) -> ProjectInfo:
        """Create a new directory as a project with a quota. Needs no admin token. Raises FileExistsError."""
        from dfslib.client import projects

        return projects.change(self.transport, "POST", routes.PROJECTS, path, max_bytes=max_bytes, max_files=max_files)

    def remove_project(self, path: RemotePath) -> None:
        """Make a project a plain directory, keeping its files. It ends in the background. Needs an admin token."""
        from dfslib.client import projects

        projects.remove(self.transport, path)

    def set_quota(
        self, path: RemotePath, max_bytes: Limit = None, max_files: Limit = None, *, parents: bool = False
    ) -> ProjectInfo:
        """Limit a directory's bytes or inodes, and make it a project as `create_project` does. Needs an admin token.

        A limit of None stays as it is, and `"none"` removes it.
        """
        from dfslib.client import projects

        return projects.change(
            self.transport, "PUT", routes.QUOTAS, path, max_bytes=max_bytes, max_files=max_files, parents=parents
        )

    def remove_quota(self, path: RemotePath) -> ProjectInfo:
        """Remove both limits of a project. Needs an admin token."""
        from dfslib.client import projects

        return projects.change(self.transport, "DELETE", routes.QUOTAS, path)

    def balance(self) -> Balance:
        """Return the plan and the progress of rebalancing, which moves blocks between datanodes automatically."""
        from dfslib.client import balance  # imported on demand, for a fast start

        return balance.balance(self.transport)

    def erasure_status(self, path: RemotePath = "/") -> ErasureStatus:
        """Return the erasure coding policies that apply at or below `path`, and the whole cluster's progress."""
        from dfslib.client import erasure  # imported on demand, for a fast start

        return erasure.status(self.transport, path)

    def enable_erasure_coding(
        self, path: RemotePath, scheme: str | None = None, *, after_s: int | None = None, force: bool = False
    ) -> ErasurePolicy:
        """Erasure-code the data below a directory once it has been unchanged for `after_s`. Needs an admin token.

        `scheme` is a text such as `"4+2"`. None keeps the present value or takes the default: the widest scheme that
        fits, and 7 days. Raises OSError(EINVAL) if the failure domains are too few, or if the scheme survives fewer
        failures than the replicas do and `force` is not set.
        """
        from dfslib.client import erasure

        return erasure.enable(self.transport, path, scheme, after_s, force)

    def disable_erasure_coding(self, path: RemotePath) -> None:
        """Remove a directory's policy. Its data returns to replicas in the background. Needs an admin token."""
        from dfslib.client import erasure

        erasure.disable(self.transport, path)

    def fsck(self) -> Health:
        """Verify the metadata and count the replicas of every block."""
        answer = self.transport.send(HttpRequest("GET", routes.CLUSTER_FSCK, answer_timeout_s=LONG_ANSWER_S))
        return health_of_body(self.transport.decode(answer, messages.FsckBody))

    def traffic(self) -> Traffic:
        """Return the request and byte counters of each token and mount. Raises PermissionError for a scoped token."""
        from dfslib.client import traffic

        return traffic.traffic(self.transport)

    def mounts(self) -> list[MountInfo]:
        """List connected mounts and those that may reconnect. Mounts that lost changes come first.

        Raises PermissionError if the token is limited to a subtree.
        """
        from dfslib.client import mounts

        return mounts.mounts(self.transport)

    def evict(self, mount: str) -> None:
        """End a mount's session, so that others stop waiting for its directories and locks. `mount`: its name in
        `mounts`. Raises FileNotFoundError if no mount has that name."""
        target = f"{routes.CLUSTER_EVICT}?{query(mount=mount)}"
        done = frozenset({"ENOENT"})
        self.transport.send(HttpRequest("POST", target, filename=mount, server_message=True, done_codes=done))

    def drain(self, node: str, cancel: bool = False) -> ClusterStatus:
        """Copy a datanode's blocks to other datanodes so that it can be removed. `cancel` stops a drain.

        `node` is the datanode's id, an id prefix or its URL. It is safe to remove once its `to_move` in the status is
        0. Raises FileNotFoundError for an unknown datanode.
        """
        target = f"{routes.CLUSTER_DRAIN}?{query(node=node, cancel=cancel)}"
        return self._cluster(HttpRequest("POST", target, filename=node, server_message=True))

    def forget(self, node: str) -> None:
        """Remove a permanently lost datanode from the cluster.

        Raises FileNotFoundError if it is unknown, and OSError(EINVAL) if it is still running.
        """
        target = f"{routes.CLUSTER_FORGET}?{query(node=node)}"
        done = frozenset({"ENOENT"})
        self.transport.send(HttpRequest("POST", target, filename=node, server_message=True, done_codes=done))

    def datanodes(self) -> list[MemberInfo]:
        """List all datanodes, including those that await approval and those that were revoked."""
        from dfslib.client import members

        return members.members(self.transport)

    def approve(self, node: str) -> list[MemberInfo]:
        """Let a waiting datanode join the cluster.

        `node` is its id, an id prefix or its address. Raises FileNotFoundError if no such datanode is waiting.
        """
        from dfslib.client import members

        return members.approve(self.transport, node)

    def revoke(self, node: str, *, force: bool = False) -> list[MemberInfo]:
        """Ban a datanode from the cluster, even if it is running. Its blocks are replicated from other datanodes.

        Raises OSError(EINVAL) if it holds the last replica of a block, unless `force`, and FileNotFoundError if it is
        unknown.
        """
        from dfslib.client import members

        return members.revoke(self.transport, node, force=force)

    def namenodes(self) -> list[NamenodeInfo]:
        """List the group's namenodes with their roles and log positions. Empty for a standalone namenode."""
        from dfslib.client import group

        return group.namenodes(self.transport)

    def add_namenode(self, number: int, url: str) -> list[NamenodeInfo]:
        """Add a namenode to the group. It must be running with an empty data directory, and reachable at `url`.

        Raises OSError(EINVAL) if it cannot be added, and ConnectionError if it does not respond.
        """
        from dfslib.client import group

        return group.add(self.transport, number, url)

    def remove_namenode(self, number: int) -> list[NamenodeInfo]:
        """Remove a namenode from the group, which ends its process, and return the remaining ones.

        If this client's only URL stops responding, the result shows their state before the removal. Raises
        FileNotFoundError for an unknown number, and OSError(EINVAL) for the last namenode.
        """
        from dfslib.client import group

        return group.remove(self.transport, number)

    def transfer_leadership(self, number: int) -> list[NamenodeInfo]:
        """Make namenode `number` the leader. If this client talks to the old leader, wait until it has rejoined.

        Raises OSError(EINVAL) if that namenode cannot become the leader.
        """
        from dfslib.client import group

        return group.transfer(self.transport, number)

    def release(self) -> ClusterStatus:
        """Resume the deletion of unreferenced blocks on the datanodes, which is suspended after a metadata restore."""
        return self._cluster(HttpRequest("POST", routes.CLUSTER_RELEASE, server_message=True))

    def backup(self, file: LocalFile, *, force: bool = False, progress: Progress | None = None) -> BackupInfo:
        """Save a consistent snapshot of the metadata (names, attributes, block locations) for `restore`.

        The backup holds no file contents, except for small files written in the last second. `file` is a binary file,
        or a local path at which the backup appears once it is complete and verified. Raises FileExistsError if the path
        exists, unless `force`.
        """
        from dfslib.client.backups import save

        return save(self.transport, file, progress, force=force)

    def check_backup(self, file: LocalFile) -> BackupInfo:
        """Describe the backup `file`, and report newer changes on the datanodes that it lacks. Changes nothing.

        Raises the same errors as `restore`.
        """
        from dfslib.client.backups import send

        answer = send(self.transport, routes.CLUSTER_BACKUP_CHECK, file, Repeat.ALWAYS)
        return backup_of_body(self.transport.decode(answer, messages.BackupBody))

    def restore(
        self, source: str | None = None, *, file: LocalFile | None = None, older: bool = False
    ) -> ClusterStatus:
        """Restore an empty namenode's metadata from the newest archive on the datanodes, or the one at URL `source`.

        With `file` (a path or a binary file), restore that backup instead. If the datanodes have newer changes, this
        requires `older`. Raises OSError(EINVAL) and changes nothing if the namenode already has metadata, or if the
        backup is damaged or belongs to another cluster.

        The result's `metadata` shows the restore point. No blocks are deleted until `release` is called.
        """
        if file is not None:
            if source is not None:
                raise ValueError("cannot restore from both a datanode and a file: pass either source or file")
            from dfslib.client.backups import send

            target = f"{routes.CLUSTER_BACKUP}?older=true" if older else routes.CLUSTER_BACKUP
            return status_of_body(
                self.transport.decode(send(self.transport, target, file, Repeat.UNCHANGED), messages.ClusterBody)
            )
        text = query(**{"from": source})
        target = f"{routes.CLUSTER_RESTORE}?{text}" if text else routes.CLUSTER_RESTORE
        request = HttpRequest(
            "POST",
            target,
            repeat=Repeat.UNCHANGED,
            server_message=True,
            answer_timeout_s=LONG_ANSWER_S,
            filename=source,
        )
        return self._cluster(request)

    def open_metadata(self, *, force: bool = False) -> ClusterStatus:
        """Make the namenode start serving its metadata, if it is still waiting for datanodes to confirm that it is
        current.

        With `force`, the namenode treats its metadata as the newest, whatever the datanodes hold. Without `force`,
        raises ConnectionError unless half of the datanodes confirm the metadata within the timeout. Raises
        OSError(EINVAL) if the namenode has no metadata.
        """
        target = f"{routes.CLUSTER_OPEN}?force=true" if force else routes.CLUSTER_OPEN
        return self._cluster(HttpRequest("POST", target, server_message=True))

    def upgrade_status(self) -> UpgradeStatus:
        """Return the versions of the namenode, the datanodes and the mounts."""
        answer = self.transport.send(HttpRequest("GET", routes.CLUSTER_UPGRADE))
        return upgrade_of_body(self.transport.decode(answer, messages.UpgradeBody))

    def tokens(self) -> list[TokenInfo]:
        """List the cluster's tokens and S3 keys, without their secrets."""
        from dfslib.client import tokens

        return tokens.existing(self.transport)

    def create_token(
        self, path: RemotePath = "/", rights: str = "rw", *, ttl_s: int | None = None, name: str = "",
        uid: int | None = None, gid: int | None = None, groups: Sequence[int] = (),
    ) -> NewToken:  # fmt: skip
        """Create a token for the directory tree at `path`. Once a token exists, every client needs one.

        `rights` is `ro` (read), `rw` (also change files) or `admin` (everything). `ttl_s` is the lifetime in seconds;
        None means until revoked. With `uid`, the client acts as that user and file permissions apply; otherwise it acts
        as root. `gid` defaults to `uid`.
        """
        from dfslib.client import tokens

        return tokens.create(self.transport, tokens.Wanted(path, rights, ttl_s, name, uid, gid, groups))

    def create_s3_key(
        self, path: RemotePath = "/", rights: str = "rw", *, ttl_s: int | None = None, name: str = "",
        uid: int | None = None, gid: int | None = None, groups: Sequence[int] = (),
    ) -> NewS3Key:  # fmt: skip
        """Create an S3 key, with the arguments of `create_token`. It does not make other clients need a token.

        `rights` is `ro` or `rw`. If NAME is a linked bucket, the path `/buckets/NAME` means its directory.
        """
        from dfslib.client import tokens

        return tokens.create_s3_key(self.transport, tokens.Wanted(path, rights, ttl_s, name, uid, gid, groups))

    def revoke_token(self, token_id: str | None = None, *, path: RemotePath | None = None) -> list[TokenInfo]:
        """Revoke one token by id or access key, or all tokens for the directory `path`. Return the remaining ones.

        Raises FileNotFoundError if no token matches.
        """
        from dfslib.client import tokens

        if (token_id is None) == (path is None):
            raise ValueError("pass exactly one of token_id and path")
        return tokens.revoke(self.transport, token_id, path)

    def share(
        self, path: RemotePath, *, ttl_s: int | None = None, upload: bool = False, max_bytes: int | None = None
    ) -> NewShare:
        """Create a link that lets anyone read a file or directory, for `ttl_s` seconds or by default 7 days.

        With `upload`, it is a drop box: it accepts new files of `max_bytes` in all (by default 1 GiB), and shows none.
        """
        from dfslib.client import shares

        return shares.create(self.transport, path, ttl_s, upload, max_bytes)

    def shares(self) -> list[ShareInfo]:
        """List this token's share links, or all links for an admin, oldest first."""
        from dfslib.client import shares

        return shares.existing(self.transport)

    def remove_share(self, link: str) -> None:
        """Remove a share link by its id or URL. Raises FileNotFoundError if there is none."""
        from dfslib.client import shares

        shares.remove(self.transport, link)

    def buckets(self) -> list[BucketInfo]:
        """List the S3 buckets in name order."""
        from dfslib.client import buckets

        return buckets.existing(self.transport)

    def link_bucket(self, name: str, path: RemotePath) -> BucketInfo:
        """Serve an existing directory as the S3 bucket `name`. Raises FileExistsError if the name is in use."""
        from dfslib.client import buckets

        return buckets.link(self.transport, name, path)

    def unlink_bucket(self, name: str) -> None:
        """Remove the name of a linked bucket. Its directory and files stay."""
        from dfslib.client import buckets

        buckets.unlink(self.transport, name)

    def set_bucket_public(self, name: str, public: bool = True) -> BucketInfo:
        """Let anyone read the world-readable files of a bucket without a key, or with `public=False` end that."""
        from dfslib.client import buckets

        return buckets.set_public(self.transport, name, public)

    def _cluster(self, request: HttpRequest) -> ClusterStatus:
        return status_of_body(self.transport.decode(self.transport.send(request), messages.ClusterBody))
