"""Administrative requests: read the cluster's state, and manage nodes, backups and tokens.

Methods raise OSError, with the namenode's message if it says more than the errno, and ConnectionError if the namenode
does not respond in time.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final, Literal
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from dfslib.client import remote_paths
from dfslib.client.bodies import Body, LocalFile
from dfslib.client.operations import directory_request, file_request, query
from dfslib.client.parallel import Progress
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import (
    BackupInfo,
    Balance,
    ClusterStatus,
    DiskUsage,
    ErasurePolicy,
    ErasureStatus,
    Health,
    LoginInfo,
    MemberInfo,
    MountInfo,
    NamenodeInfo,
    NewLogin,
    NewS3Key,
    NewShare,
    NewToken,
    ProjectInfo,
    ShareInfo,
    TokenInfo,
    Traffic,
    UpgradeStatus,
    result_of,
    status_of,
)
from dfslib.client.transport import CHANGE_ANSWER_S, GONE, LONG_ANSWER_S, HttpRequest, NoAnswer, Repeat, Transport
from dfslib.errors import DfsError, Unavailable
from dfslib.wire import routes

Limit = int | Literal["none"] | None
"""A new limit of a quota: None leaves it as it is, and `"none"` removes it."""


def admin_request(
    method: str, route: str, text: str = "", name: str | bytes | None = None, **fields: Any
) -> HttpRequest:
    """Return a request with the query string `text`. Its errors have the namenode's message and the file name `name`.

    `fields` are further fields of `HttpRequest`.
    """
    return HttpRequest(method, f"{route}?{text}" if text else route, filename=name, server_message=True, **fields)


def share_id(link: str) -> str:
    """Return the id in a link's URL, or `link` itself if it is an id. Raises ValueError, without repeating `link`."""
    found = re.fullmatch(r"([0-9a-f]{8})", link) or re.search(rf"{routes.SHARED}/dfs_([0-9a-f]{{8}})_", link)
    if found is None:
        raise ValueError("give a link's URL or its id, such as 3f2a77c1")
    return found[1]


def exchange_setup_code(transport: Transport, code: str, name: str) -> NewToken:
    """Exchange a new cluster's setup code for its first admin token, which gets this name."""
    return transport.call(_post(routes.LOGIN, code=code, name=name), NewToken)


def _post(route: str, **fields: str) -> HttpRequest:
    """Return a request with these fields as JSON. The namenode does not deduplicate it."""
    body, headers = Body(msgspec.json.encode(fields)), {"Content-Type": "application/json"}
    return admin_request("POST", route, body=body, headers=headers, repeat=Repeat.UNCHANGED)


_NAMENODES: Final = admin_request("GET", routes.CLUSTER_NAMENODES)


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
        return self.transport.call(HttpRequest("GET", routes.CLUSTER_DF), DiskUsage)

    def projects(self, path: RemotePath = "/") -> list[ProjectInfo]:
        """Return the project that contains `path`, or else the projects below it, sorted by path."""
        return self.transport.call(file_request("GET", path, "", routes.PROJECTS), list[ProjectInfo], "projects")

    def project_of(self, path: RemotePath, *, flush: bool = False) -> ProjectInfo | None:
        """Return the project that contains `path`, or None.

        With `flush`, its usage reflects the changes that mounts have queued below `path`, and recursive deletes.
        """
        request = file_request("GET", path, query(containing=True, flush=flush), routes.PROJECTS)
        return next(iter(self.transport.call(request, list[ProjectInfo], "projects")), None)

    def create_project(self, path: RemotePath, *, parents: bool = False) -> ProjectInfo:
        """Make a directory a project, and with `parents` create it if it is missing. Needs an admin token.

        Its existing files are counted in the background, while the result's `state` is `marking`.
        """
        return self.transport.call(directory_request("PUT", routes.PROJECTS, path, query(parents=parents)), ProjectInfo)

    def mkdir_project(
        self, path: RemotePath, max_bytes: int | None = None, max_files: int | None = None
    ) -> ProjectInfo:
        """Create a new directory as a project with a quota. Needs no admin token. Raises FileExistsError."""
        text = query(max_bytes=max_bytes, max_files=max_files)
        return self.transport.call(directory_request("POST", routes.PROJECTS, path, text), ProjectInfo)

    def remove_project(self, path: RemotePath) -> None:
        """Make a project a plain directory, keeping its files. It ends in the background. Needs an admin token."""
        self.transport.send(directory_request("DELETE", routes.PROJECTS, path))

    def set_quota(
        self, path: RemotePath, max_bytes: Limit = None, max_files: Limit = None, *, parents: bool = False
    ) -> ProjectInfo:
        """Limit a directory's bytes or inodes, and make it a project as `create_project` does. Needs an admin token.

        A limit of None stays as it is, and `"none"` removes it.
        """
        text = query(max_bytes=max_bytes, max_files=max_files, parents=parents)
        return self.transport.call(directory_request("PUT", routes.QUOTAS, path, text), ProjectInfo)

    def remove_quota(self, path: RemotePath) -> ProjectInfo:
        """Remove both limits of a project. Needs an admin token."""
        return self.transport.call(directory_request("DELETE", routes.QUOTAS, path), ProjectInfo)

    def balance(self) -> Balance:
        """Return the plan and the progress of rebalancing, which moves blocks between datanodes automatically."""
        return self.transport.call(admin_request("GET", routes.CLUSTER_BALANCE), Balance)

    def erasure_status(self, path: RemotePath = "/") -> ErasureStatus:
        """Return the erasure coding policies that apply at or below `path`, and the whole cluster's progress."""
        return self.transport.call(directory_request("GET", routes.ERASURE, path), ErasureStatus)

    def enable_erasure_coding(
        self, path: RemotePath, scheme: str | None = None, *, after_s: int | None = None, force: bool = False
    ) -> ErasurePolicy:
        """Erasure-code the data below a directory once it has been unchanged for `after_s`. Needs an admin token.

        `scheme` is a text such as `"4+2"`. None keeps the present value or takes the default: the widest scheme that
        fits, and 7 days. Raises OSError(EINVAL) if the failure domains are too few, or if the scheme survives fewer
        failures than the replicas do and `force` is not set.
        """
        text = query(scheme=scheme, after_s=after_s, force=force)
        return self.transport.call(directory_request("PUT", routes.ERASURE, path, text), ErasurePolicy)

    def disable_erasure_coding(self, path: RemotePath) -> None:
        """Remove a directory's policy. Its data returns to replicas in the background. Needs an admin token."""
        self.transport.send(directory_request("DELETE", routes.ERASURE, path))

    def fsck(self) -> Health:
        """Verify the metadata and count the replicas of every block."""
        return self.transport.call(HttpRequest("GET", routes.CLUSTER_FSCK, answer_timeout_s=LONG_ANSWER_S), Health)

    def traffic(self) -> Traffic:
        """Return the request and byte counters of each token and mount. Raises PermissionError for a scoped token."""
        return self.transport.call(HttpRequest("GET", routes.CLUSTER_TRAFFIC), Traffic)

    def mounts(self) -> list[MountInfo]:
        """List connected mounts and those that may reconnect. Mounts that lost changes come first.

        Raises PermissionError if the token is limited to a subtree.
        """
        return self.transport.call(HttpRequest("GET", routes.CLUSTER_MOUNTS), list[MountInfo], "mounts")

    def evict(self, mount: str) -> None:
        """End a mount's session, so that others stop waiting for its directories and locks. `mount`: its name in
        `mounts`. Raises FileNotFoundError if no mount has that name."""
        self.transport.send(admin_request("POST", routes.CLUSTER_EVICT, query(mount=mount), mount, done_codes=GONE))

    def drain(self, node: str, cancel: bool = False, force: bool = False) -> ClusterStatus:
        """Copy a datanode's blocks to other datanodes so that it can be removed. `cancel` stops a drain.

        `node` is the datanode's id, an id prefix or its URL. It is safe to remove once its `to_move` in the status is
        0. Raises FileNotFoundError for an unknown datanode, and OSError(EINVAL) if too few datanodes would be left for
        writes, unless `force` is set.
        """
        parameters = query(node=node, cancel=cancel, force=force)
        return self._cluster(admin_request("POST", routes.CLUSTER_DRAIN, parameters, node))

    def forget(self, node: str) -> None:
        """Remove a permanently lost datanode or gateway from the cluster, or the volume agent of a host.

        Raises FileNotFoundError if it is unknown, and OSError(EINVAL) if it is still running.
        """
        self.transport.send(admin_request("POST", routes.CLUSTER_FORGET, query(node=node), node, done_codes=GONE))

    def datanodes(self) -> list[MemberInfo]:
        """List all datanodes, including those that await approval and those that were revoked."""
        return self.transport.call(admin_request("GET", routes.CLUSTER_NODES), list[MemberInfo], "nodes")

    def approve(self, node: str) -> list[MemberInfo]:
        """Let a waiting datanode join the cluster.

        `node` is its id, an id prefix or its address. Raises FileNotFoundError if no such datanode is waiting.
        """
        request = admin_request("POST", routes.CLUSTER_APPROVE, query(node=node), node)
        return self.transport.call(request, list[MemberInfo], "nodes")

    def revoke(self, node: str, *, force: bool = False) -> list[MemberInfo]:
        """Ban a datanode from the cluster, even if it is running. Its blocks are replicated from other datanodes.

        Raises OSError(EINVAL) if it holds the last replica of a block, unless `force`, and FileNotFoundError if it is
        unknown.
        """
        request = admin_request("POST", routes.CLUSTER_REVOKE, query(node=node, force=force), node)
        return self.transport.call(request, list[MemberInfo], "nodes")

    def namenodes(self) -> list[NamenodeInfo]:
        """List the group's namenodes with their roles and log positions. Empty for a standalone namenode."""
        return self.transport.call(_NAMENODES, list[NamenodeInfo], "namenodes")

    def add_namenode(self, number: int, url: str) -> list[NamenodeInfo]:
        """Add a namenode to the group. It must be running with an empty data directory, and reachable at `url`.

        Raises OSError(EINVAL) if it cannot be added, and ConnectionError if it does not respond.
        """
        self._change_group(routes.CLUSTER_NAMENODES_ADD, f"{number}@{url}")
        return self.namenodes()

    def remove_namenode(self, number: int) -> list[NamenodeInfo]:
        """Remove a namenode from the group, which ends its process, and return the remaining ones.

        If this client's only URL stops responding, the result shows their state before the removal. Raises
        FileNotFoundError for an unknown number, and OSError(EINVAL) for the last namenode.
        """
        has_one_address = len(self.transport.urls) == 1
        before = self.namenodes() if has_one_address else []
        self._change_group(routes.CLUSTER_NAMENODES_REMOVE, str(number), done_codes=GONE)
        if not has_one_address:
            return self.namenodes()
        try:
            return self.transport.convert(self.transport.attempt(_NAMENODES), list[NamenodeInfo], "namenodes")
        except (NoAnswer, Unavailable):  # the client's only URL may be that of the removed namenode
            return [one for one in before if one.id != number]

    def transfer_leadership(self, number: int) -> list[NamenodeInfo]:
        """Make namenode `number` the leader. If this client talks to the old leader, wait until it has rejoined.

        Raises OSError(EINVAL) if that namenode cannot become the leader.
        """
        self._change_group(routes.CLUSTER_NAMENODES_TRANSFER, str(number))
        answer = self.transport.send(_NAMENODES)
        # The namenode that forwarded this request may be the old leader, which is restarting. Wait for it, because the
        # next command may have no other address.
        if routes.HEADER_LEADER in answer.headers:
            with contextlib.suppress(OSError):  # the transfer has succeeded anyway
                self.transport.send(HttpRequest("GET", f"{routes.HEALTHZ}?{routes.READY}"))
                answer = self.transport.send(_NAMENODES)
        return self.transport.convert(answer, list[NamenodeInfo], "namenodes")

    def _change_group(self, route: str, namenode: str, **fields: Any) -> None:
        """Send an idempotent request that changes the group's membership or leader.

        The response has no body, because a namenode that has just stepped down does not know the group's new state.
        """
        fields["answer_timeout_s"] = max(self.transport.timeout_s, CHANGE_ANSWER_S)  # the leader finishes its uploads
        self.transport.send(admin_request("POST", route, query(namenode=namenode), namenode, **fields))

    def release(self) -> ClusterStatus:
        """Resume the deletion of unreferenced blocks on the datanodes, which is suspended after a metadata restore."""
        return self._cluster(admin_request("POST", routes.CLUSTER_RELEASE))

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
        with _request_with(file, routes.CLUSTER_BACKUP_CHECK) as request:
            return self.transport.call(request, BackupInfo)

    def restore(
        self, source: str | None = None, *, file: LocalFile | None = None, older: bool = False
    ) -> ClusterStatus:
        """Restore an empty namenode's metadata from the newest archive on the datanodes, or the one at URL `source`.

        With `file` (a path or a binary file), restore that backup instead. If the datanodes have newer changes, this
        requires `older`. Raises OSError(EINVAL) and changes nothing if the namenode already has metadata, or if the
        backup is damaged or belongs to another cluster.

        The result's `metadata` shows the restore point. No blocks are deleted until `release` is called.
        """
        if file is None:
            request = admin_request("POST", routes.CLUSTER_RESTORE, query(**{"from": source}), source)
            return self._cluster(replace(request, repeat=Repeat.UNCHANGED, answer_timeout_s=LONG_ANSWER_S))
        if source is not None:
            raise ValueError("cannot restore from both a datanode and a file: pass either source or file")
        with _request_with(file, routes.CLUSTER_BACKUP, query(older=older)) as request:
            return self._cluster(replace(request, repeat=Repeat.UNCHANGED))

    def open_metadata(self, *, force: bool = False) -> ClusterStatus:
        """Make the namenode start serving its metadata, if it is still waiting for datanodes to confirm that it is
        current.

        With `force`, the namenode treats its metadata as the newest, whatever the datanodes hold. Without `force`,
        raises ConnectionError unless half of the datanodes confirm the metadata within the timeout. Raises
        OSError(EINVAL) if the namenode has no metadata.
        """
        return self._cluster(admin_request("POST", routes.CLUSTER_OPEN, query(force=force)))

    def upgrade_status(self) -> UpgradeStatus:
        """Return the versions of the namenode, the datanodes and the mounts."""
        return self.transport.call(HttpRequest("GET", routes.CLUSTER_UPGRADE), UpgradeStatus)

    def whoami(self) -> LoginInfo:
        """Describe this client's token and its user, or say why the token is not valid."""
        return self.transport.call(admin_request("GET", routes.LOGIN), LoginInfo)

    def log_in(self, user: str, password: str, *, name: str = "", device: str = "") -> NewLogin:
        """Return a login of 30 days with this `name`. Pass its `token` to a new client. Raises PermissionError.

        With the `device` of an earlier login, others' wrong guesses cannot block this one.
        """
        request = _post(routes.LOGIN_PASSWORD, user=user, password=password, name=name, device=device)
        return self.transport.call(request, NewLogin)

    def log_out(self) -> None:
        """End the login that this client uses. A token that is not a login stays valid."""
        self.transport.send(admin_request("DELETE", routes.LOGIN))

    def change_password(self, user: str, old_password: str, password: str, *, device: str = "") -> str:
        """Replace a user's password. The user's logins end, except this client's. Raises PermissionError.

        `device` is as in `log_in`. Returns the one that replaces it.
        """
        fields = {"user": user, "old_password": old_password, "password": password, "device": device}
        return self.transport.call(_post(routes.LOGIN_NEW_PASSWORD, **fields), str, "device")

    def set_password(self, link: str, password: str) -> str:
        """Set a password with the one-time link of a user, and return the user's name. Raises PermissionError."""
        secret = link.strip().rpartition("#password=")[2]
        return self.transport.call(_post(routes.LOGIN_NEW_PASSWORD, link=secret, password=password), str, "user")

    def tokens(self) -> list[TokenInfo]:
        """List the cluster's tokens, S3 keys and logins, or a member's own, without their secrets."""
        return self.transport.call(admin_request("GET", routes.TOKENS), list[TokenInfo], "tokens")

    def create_token(
        self, path: RemotePath = "/", rights: str = "rw", *, ttl_s: int | None = None, name: str = "",
        uid: int | None = None, gid: int | None = None, groups: Sequence[int] = (), user: str | None = None,
    ) -> NewToken:  # fmt: skip
        """Create a token for the directory tree at `path`. Once a token exists, every client needs one.

        `rights` is `ro` (read), `rw` (also change files) or `admin` (everything). `ttl_s` is the lifetime in seconds;
        None means until revoked. With `uid`, the client acts as that user and file permissions apply; otherwise it acts
        as root. `gid` defaults to `uid`. With `user`, it has that user's current rights, narrowed by these arguments.
        """
        request = _token_request(
            routes.TOKENS, path, groups, rights=rights, ttl=ttl_s, name=name or None, uid=uid, gid=gid, user=user
        )
        return self.transport.call(request, NewToken)

    def create_s3_key(
        self, path: RemotePath = "/", rights: str = "rw", *, ttl_s: int | None = None, name: str = "",
        uid: int | None = None, gid: int | None = None, groups: Sequence[int] = (), user: str | None = None,
        access_key: str | None = None, secret_key: str | None = None,
    ) -> NewS3Key:  # fmt: skip
        """Create an S3 key, with the arguments of `create_token`. It does not make other clients need a token.

        `rights` is `ro` or `rw`. If NAME is a linked bucket, the path `/buckets/NAME` means its directory. With
        `access_key` and `secret_key`, that key is imported; FileExistsError is raised if the cluster has it.
        A key may have `admin` rights if its `ttl_s` is at most a day.
        """
        if (access_key is None) != (secret_key is None):
            raise ValueError("pass both access_key and secret_key, or neither")
        request = _token_request(
            routes.S3_KEYS, path, groups, rights=rights, ttl=ttl_s, name=name or None, uid=uid, gid=gid, user=user
        )
        if access_key is not None and secret_key is not None:
            request = replace(
                _post(routes.S3_KEYS, access_key=access_key, secret_key=secret_key), target=request.target
            )
        return self.transport.call(request, NewS3Key)

    def revoke_token(self, token_id: str | None = None, *, path: RemotePath | None = None) -> list[TokenInfo]:
        """Revoke one token by id or access key, or all tokens for the directory `path`. Return the remaining ones.

        If `token_id` is no id, it is a name: all tokens that have it, or belong to that user, are revoked. Raises
        FileNotFoundError if no token matches.
        """
        if (token_id is None) == (path is None):
            raise ValueError("pass exactly one of token_id and path")
        text = query(id=token_id, path=None if path is None else remote_paths.absolute(path))
        name = token_id if path is None else remote_paths.given(path)
        answer = self.transport.send(admin_request("DELETE", routes.TOKENS, text, name, done_codes=GONE))
        # The answer is empty if a lost first attempt had succeeded.
        return self.transport.convert(answer, list[TokenInfo], "tokens") if answer.data else self.tokens()

    def share(
        self, path: RemotePath, *, ttl_s: int | None = None, upload: bool = False, max_bytes: int | None = None
    ) -> NewShare:
        """Create a link that lets anyone read a file or directory, for `ttl_s` seconds or by default 7 days.

        With `upload`, it is a drop box: it accepts new files of `max_bytes` in all (by default 1 GiB), and shows none.
        """
        text = query(path=remote_paths.absolute(path), ttl=ttl_s, drop=upload, max_bytes=max_bytes)
        # The namenode does not deduplicate this request, so a retry could create a second link.
        body = self.transport.call(
            admin_request("POST", routes.SHARES, text, remote_paths.given(path), repeat=Repeat.UNCHANGED), dict
        )
        base = urlsplit(self.transport.url)
        host = base.netloc.rpartition("@")[2]  # without a proxy's password
        return result_of(body | {"url": f"{base.scheme}://{host}{base.path.rstrip('/')}/{body['link']}"}, NewShare)

    def shares(self) -> list[ShareInfo]:
        """List this token's share links, or all links for an admin, oldest first."""
        return self.transport.call(admin_request("GET", routes.SHARES), list[ShareInfo], "shares")

    def remove_share(self, link: str) -> None:
        """Remove a share link by its id or URL. Raises FileNotFoundError if there is none."""
        name = share_id(link)
        self.transport.send(admin_request("DELETE", routes.SHARES, query(id=name), name, done_codes=GONE))

    def _cluster(self, request: HttpRequest) -> ClusterStatus:
        return status_of(self.transport.call(request, dict))


def _token_request(route: str, path: RemotePath, groups: Sequence[int], **parameters: str | int | None) -> HttpRequest:
    text = query(path=remote_paths.absolute(path), **parameters, groups=",".join(map(str, groups)) or None)
    # The namenode does not deduplicate this request, so a retry could create a second token.
    return admin_request("POST", route, text, repeat=Repeat.UNCHANGED)


@contextlib.contextmanager
def _request_with(backup: LocalFile, route: str, text: str = "") -> Iterator[HttpRequest]:
    """Yield a request whose body is a backup. A file that is given by its path stays open meanwhile."""
    with contextlib.ExitStack() as stack:
        if isinstance(backup, str | os.PathLike):
            backup = stack.enter_context(open(backup, "rb"))  # noqa: PTH123
        yield admin_request("POST", route, text, body=Body(backup), answer_timeout_s=LONG_ANSWER_S)
