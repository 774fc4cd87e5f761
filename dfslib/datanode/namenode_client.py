"""The datanode's calls to its namenode, or to one of a group.

Raises the error the namenode answered with, or Unavailable where it did not answer as a namenode does.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

import aiohttp
import msgspec
from msgspec.structs import replace
from yarl import URL

from dfslib.datanode.trust import Signed, Trust
from dfslib.errors import InvalidArgument, Unavailable, UnknownNode, Unproven, VersionMismatch
from dfslib.model import BlockId, InodeId
from dfslib.runtime.logs import event
from dfslib.runtime.shown_token import authorization, token_of_file
from dfslib.security.signatures import Message
from dfslib.transfer.peer_session import why_no_answer
from dfslib.version import PROTOCOL_VERSION, VERSION
from dfslib.wire import messages, routes
from dfslib.wire.batch_layouts import LayoutsBody, LayoutsRequest
from dfslib.wire.entries import EntriesBody
from dfslib.wire.exporters import ExporterAnswer, ExporterRequest
from dfslib.wire.given_keys import OwnKeyBody
from dfslib.wire.messages import (
    BatchPart,
    EnrolAnswer,
    EnrolRequest,
    HeartbeatAnswer,
    HeartbeatRequest,
    JoinAnswer,
    JoinRequest,
    LayoutBody,
    LocateBody,
    ReportAnswer,
    ReportRequest,
)
from dfslib.wire.paths import encode_name
from dfslib.wire.servers import wrong_server
from dfslib.wire.versions import Role

log = logging.getLogger("dfs.registration")
T = TypeVar("T", bound=msgspec.Struct)

_WITHOUT_VERSION_CHECK: Final = "namenode/0.2.0"
"""This release does not answer VersionMismatch: it refuses a newer peer with other errors, or lets it join."""

_TIMEOUT: Final = aiohttp.ClientTimeout(total=10, sock_connect=5)
"""A heartbeat is held for about a second; ten times that is silence."""
_IN_GROUP_TIMEOUT: Final = aiohttp.ClientTimeout(total=3)
"""Of a heartbeat, and of a first attempt to join, where there are other namenodes to ask. A host that loses its power
ends no connection, and writes wait until this datanode is heard again."""
_LISTED: Final = 1000
_REPORT_TIMEOUT: Final = aiohttp.ClientTimeout(total=60, sock_connect=5)
"""A page of a report is a transaction over thousands of keys."""
_WITH_ORDERS: Final = frozenset({routes.CLUSTER_REPORT, routes.CLUSTER_HEARTBEAT})
"""Their answers have blocks deleted, and only a join compares epochs: a namenode that was replaced while it was cut off
still knows this datanode, and none of its new blocks."""


class _Reply(NamedTuple):
    url: str
    """Whose it is."""
    status: int
    headers: Mapping[str, str]
    body: bytes


class NamenodeClient:
    def __init__(
        self,
        session: aiohttp.ClientSession,
        urls: str,
        trust: Trust,
        token: str | Path | None = None,
        wall_ns: Callable[[], int] = lambda: 0,
    ) -> None:
        """`urls` as DFS_NAMENODE_URL; the session stays the caller's. `token`, or the file that holds it, is sent only
        with a request for a key, where an admin token counts as an approval. `wall_ns`: reported in heartbeats."""
        self._wall_ns = wall_ns
        self._token = token
        self._session = session
        self._trust = trust
        self._urls = deque(url.rstrip("/") for url in urls.split(","))
        """That of the namenode that is asked first: the others come once it does not answer."""
        self._unanswered = 0
        """Requests in a row."""
        self._refusal = ""
        """Why it was given no key; told once."""
        self._joined = ""
        """The life of the namenode that was joined last, if that was signed for."""

    @property
    def url(self) -> str:
        return self._urls[0]

    async def join(self, request: JoinRequest) -> JoinAnswer:
        answer, signed = await self._ask_with_key(routes.CLUSTER_JOIN, JoinAnswer, request)
        self._trust.joined(answer, signed)
        self._joined = "" if signed is None else signed.signature.to
        await self._note_secret()
        return answer

    async def offer(self, request: ExporterRequest) -> ExporterAnswer:
        """An exporter says that it is there. Answered after about a second."""
        answer, signed = await self._ask_with_key(routes.CLUSTER_EXPORT, ExporterAnswer, request)
        self._trust.is_time(answer.time_s)
        self._trust.is_root(answer.root)
        await self._note_secret()
        await self._take_key(answer.key, signed)
        return answer

    async def _note_secret(self) -> None:
        if self._trust.meets_secret_first:
            try:
                await asyncio.to_thread(self._trust.note_secret)
            except OSError as error:
                log.warning(event("that the namenode has the secret cannot be noted", reason=error))

    async def _ask_with_key(
        self, path: str, kind: type[T], request: JoinRequest | ExporterRequest
    ) -> tuple[T, Signed | None]:
        """As `_ask`; who has no key yet gets one first."""
        is_another_left = len(self._urls) > 1 and self._unanswered < len(self._urls)  # else all may be slow
        try:
            return await self._ask("POST", path, kind, request, _IN_GROUP_TIMEOUT if is_another_left else _TIMEOUT)
        except Unproven:
            if not self._trust.lacks_key:
                raise
            if self._trust.is_stranger:
                raise Unproven(f"the namenode {self.url} lacks the secret of this server (DFS_SECRET_FILE)") from None
            await self._enrol(request.node_id)
            return await self._ask("POST", path, kind, request)

    async def _enrol(self, node_id: str) -> None:
        """Ask for a key and store it. Raises Unproven if the namenode gives none."""
        token = await asyncio.to_thread(token_of_file, self._token) if isinstance(self._token, Path) else self._token
        try:
            answer, _ = await self._ask(
                "POST", routes.CLUSTER_ENROL, EnrolAnswer, EnrolRequest(node_id), shown=authorization(token or "")
            )
        except Unproven as error:
            if str(error) != self._refusal:
                self._refusal = str(error)
                log.warning(event("the namenode gives this datanode no key", namenode=self.url, reason=error))
            raise
        self._refusal = ""
        await asyncio.to_thread(self._trust.enrolled, answer)

    async def check_monitor(self, header: str) -> None:
        """Check that this Authorization header may read the metrics. Raises NoToken, AccessDenied, Unavailable."""
        shown = {"Authorization": header} if header else {}
        _, reply = await self._send("GET", routes.CLUSTER_UPGRADE, b"", _TIMEOUT, shown)  # needs the same rights
        if reply.status != 200:
            error = messages.decode_error(reply.body, reply.status)
            raise error if reply.status in (401, 403) else Unavailable(f"cannot check the token: {error}")

    async def report(self, request: ReportRequest) -> ReportAnswer:
        return await self._call("POST", routes.CLUSTER_REPORT, ReportAnswer, request, _REPORT_TIMEOUT)

    async def heartbeat(self, request: HeartbeatRequest) -> HeartbeatAnswer:
        request = replace(request, readings=self._trust.readings.names, time_ms=self._wall_ns() // 10**6)
        timeout = _IN_GROUP_TIMEOUT if len(self._urls) > 1 else _TIMEOUT
        answer, signed = await self._ask("POST", routes.CLUSTER_HEARTBEAT, HeartbeatAnswer, request, timeout)
        self._trust.beaten(answer, signed)
        await self._take_key(answer.key, signed)
        return answer

    async def _take_key(self, key: OwnKeyBody | None, signed: Signed | None) -> None:
        if key is not None and signed is not None:
            try:
                await asyncio.to_thread(self._trust.take_key, key, signed)
            except OSError as error:  # it comes again with the next answer
                log.warning(event("another key cannot be kept", reason=error))

    async def layout(self, ino: InodeId, version: int, path: bytes) -> LayoutBody:
        """Where the file's bytes lie now. Raises NotFound where there is no such file; with a `path` Stale instead,
        and where it has another version and is no longer there."""
        return await self._read("GET", routes.layout(ino, version, path), LayoutBody)

    async def locate(self, block: BlockId) -> list[str]:
        """URLs of the datanodes that hold a block; none where it is lost. Raises NotFound where it is not known, and
        NotEnoughDatanodes while all that hold it are away."""
        return (await self._read("GET", routes.locate(block), LocateBody)).urls

    async def list_directory(self, path: bytes, after: bytes, within: bytes) -> EntriesBody:
        """Some entries behind the name `after`, for who is bound to the directory `within`, if that is given. Raises
        NotFound, NotADirectory, AccessDenied."""
        query = f"limit={_LISTED}" + (f"&after={encode_name(after)}" if after else "")
        return await self._read("GET", f"{routes.entries(path, within)}&{query}", EntriesBody)

    async def layouts(self, parts: list[BatchPart], within: bytes) -> list[LayoutBody | None]:
        """Of files, by their paths, as in LayoutsBody; `within` as above. Raises what keeps one of them from being
        read, with its path."""
        asked = LayoutsRequest(parts, is_bounded=len(parts) > 1)
        return (await self._read("POST", routes.layouts(within), LayoutsBody, asked, _REPORT_TIMEOUT)).layouts

    async def layout_of(self, part: BatchPart, within: bytes) -> LayoutBody:
        """As `layouts`, of one file."""
        match await self.layouts([part], within):
            case [LayoutBody() as body]:
                return body
        raise Unavailable(f"{self.url} does not answer as a namenode: it tells no layout of {part.path}")

    async def _read(
        self,
        method: str,
        path: str,
        kind: type[T],
        body: msgspec.Struct | None = None,
        timeout: aiohttp.ClientTimeout = _TIMEOUT,
    ) -> T:
        """As `_call`, of the first namenode that answers: a reader waits, who may not ask twice."""
        for _ in range(len(self._urls) - 1):
            with suppress(Unavailable):
                return await self._call(method, path, kind, body, timeout)
        return await self._call(method, path, kind, body, timeout)

    async def _call(
        self,
        method: str,
        path: str,
        kind: type[T],
        body: msgspec.Struct | None = None,
        timeout: aiohttp.ClientTimeout = _TIMEOUT,
    ) -> T:
        try:
            return (await self._ask(method, path, kind, body, timeout))[0]
        except Unproven as error:  # nothing that a client could mend, who asked this datanode
            raise Unavailable(f"this datanode is none of the cluster now: {error}") from error

    async def _ask(
        self,
        method: str,
        path: str,
        kind: type[T],
        body: msgspec.Struct | None = None,
        timeout: aiohttp.ClientTimeout = _TIMEOUT,
        shown: Mapping[str, str] | None = None,
    ) -> tuple[T, Signed | None]:
        """The answer, and what was signed. Asked once more where the namenode has told for whom to sign."""
        data = messages.encode(body) if body is not None else b""
        signed, reply = await self._send(method, path, data, timeout, shown)
        challenge = reply.headers.get(routes.HEADER_CHALLENGE)
        if challenge is not None and self._trust.challenged(challenge) and not self._trust.lacks_key:
            signed, reply = await self._send(method, path, data, timeout, shown)
        if reply.status != 200:
            error = messages.decode_error(reply.body, reply.status)
            # One whose leader has ended under this request is well, and the next on the list may be that leader.
            has_lost_leader = reply.status == 502 and routes.HEADER_SERVER in reply.headers
            if isinstance(error, Unavailable) and not has_lost_leader:
                self._leave(reply.url)  # it may wait to be taken into the group that the others are
            if signed is not None and isinstance(error, Unproven):
                self._trust.refused(signed, reply.body, reply.headers.get(routes.HEADER_SIGNATURE))
            raise error
        if _is_signed(path):
            self._trust.require_answer(signed, reply.body, reply.headers.get(routes.HEADER_SIGNATURE))
        try:
            return messages.decode(reply.body, kind), signed
        except InvalidArgument as error:
            raise Unavailable(f"{self.url} does not answer as a namenode: {error}") from error

    async def _send(
        self, method: str, path: str, data: bytes, timeout: aiohttp.ClientTimeout, shown: Mapping[str, str] | None
    ) -> tuple[Signed | None, _Reply]:
        headers = {"Accept-Encoding": "identity", **(shown or {})}
        if data:
            headers["Content-Type"] = "application/json"
        signed = self._trust.sign(Message(method, path, data)) if _is_signed(path) else None
        if signed is not None and path in _WITH_ORDERS and signed.signature.to != self._joined:
            raise UnknownNode("another namenode answers than the one that was joined")
        if signed is not None:
            headers[routes.HEADER_SIGNATURE] = str(signed.signature)
        elif _is_signed(path) and not self._trust.lacks_key:
            headers[routes.HEADER_SIGNATURE] = "?"
        url = self.url
        address = URL(url + path, encoded=True)  # as it was signed: aiohttp would decode some characters of a query
        try:
            async with self._session.request(
                method, address, data=data or None, headers=headers, timeout=timeout
            ) as response:
                self._unanswered = 0
                if wrong := wrong_server(response.status, response.headers, Role.NAMENODE):
                    self._leave(url)
                    raise Unavailable(f"{url}/ {wrong}")
                if response.headers.get(routes.HEADER_SERVER) == _WITHOUT_VERSION_CHECK:
                    self._leave(url)
                    raise VersionMismatch(
                        f"the namenode speaks protocol 6 (DFS 0.2.0) and this server speaks protocol "
                        f"{PROTOCOL_VERSION} (DFS {VERSION}): update the namenode"
                    )
                return signed, _Reply(url, response.status, response.headers, await response.read())
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            self._unanswered += 1
            self._leave(url)
            raise Unavailable(f"the namenode {url} does not answer: {why_no_answer(error)}") from error

    def _leave(self, url: str) -> None:
        """Ask the next one first, unless a request beside this one has found that out."""
        if url == self.url:
            self._urls.rotate(-1)


def _is_signed(path: str) -> bool:
    """Whether it is for datanodes alone; the others are for everybody who uses the files."""
    return path.startswith(f"{routes.CLUSTER}/") and path not in (routes.CLUSTER_ENROL, routes.CLUSTER_UPGRADE)
