"""Forms a Raft group. Every namenode is given the list of all, and one founds the group once it has met the others.

    all are empty                 the one with the lowest id founds a group of all
    one has metadata              it founds a group of one, and adds the others as they start
    one is already in a group     it invites the group's members; a new namenode waits to be added

An empty directory joins only by invitation. A directory that was in a group is never invited again, since it might vote
twice. Messages are signed if there is a secret; otherwise only trusted senders are accepted.
"""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import logging
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Final, NamedTuple, TypeVar

import aiohttp
import msgspec
from aiohttp import web

from dfslib.errors import AccessDenied, DfsError, InvalidArgument, Unavailable
from dfslib.namenode.replication.group.directory import Directory
from dfslib.runtime.logs import event
from dfslib.runtime.tls import ClientTls
from dfslib.security.keys import mac
from dfslib.transfer.body import whole_body
from dfslib.transfer.http_errors import Handler
from dfslib.transfer.peer_session import read_limited, why_no_answer
from dfslib.wire import routes
from dfslib.wire.messages import decode_error
from dfslib.wire.namenodes import InvitationBody, PeerBody, PresenceBody
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.group")

T = TypeVar("T", bound=msgspec.Struct)

_ASK_S: Final = 2.0
_ASK_EVERY_S: Final = 0.2
_LOOK_EVERY_S: Final = 0.5
"""How often to check for newly added members."""
_WARN_AFTER_S: Final = 3.0
"""The delay before the first warning, because members are started one after another."""
_WARN_EVERY_S: Final = 30.0
_BODY_MAX: Final = 64 << 10
_HEADER_PROOF: Final = "X-DFS-Proof"
_NONCE_BYTES: Final = 16


class _Signature(NamedTuple):
    """The key that signed a request, and the nonce that its response must repeat."""

    key: bytes
    nonce: str


class Forming:
    def __init__(
        self,
        own: int,
        peers: Sequence[PeerBody],
        directory: Directory,
        tls: ClientTls,
        keys: Callable[[], Sequence[bytes]] | None,
        chance: Random,
        accept: Callable[[InvitationBody], None],
        *,
        is_alone: bool,
        is_trusted: Callable[[web.Request], bool],
    ) -> None:
        """Prepare to form a group of `peers`, which includes this namenode. `keys` is None if there is no secret.

        `accept` makes the directory a member durably, and raises OSError. With `is_alone`, this namenode founds a group
        of one unless another is already in a group. `is_trusted` says whether to accept an unsigned request.
        """
        self._own = own
        self._peers = list(peers)
        self._directory = directory
        self._tls = tls
        self._keys = keys
        self._chance = chance
        self._accept = accept
        self._is_alone = is_alone
        self._is_trusted = is_trusted
        self._invited = asyncio.Event()
        self._joined = {directory.id}
        """The directories that have confirmed their membership."""
        self._detail = "the namenodes of the group have not contacted each other yet"
        """What this namenode is waiting for, for operators."""
        self.awaited = ""
        """`_detail`, once it has been unchanged for a few seconds and no group exists that could answer instead."""

    def handlers(self) -> Mapping[str, Handler]:
        """Return the POST handlers by path."""
        return {routes.GROUP_PRESENCE: self._handle_presence, routes.GROUP_INVITATION: self._handle_invitation}

    async def run(self) -> None:
        """Found a group or wait for an invitation, and return once this namenode is a member. Raises OSError."""
        loop = asyncio.get_running_loop()
        before, warn_at_s = "", 0.0
        async with self._session() as session:
            while not self._directory.is_member():
                found = await asyncio.gather(
                    *(self._presence(session, peer) for peer in self._peers if peer.id != self._own)
                )
                if self._directory.is_member():  # invited meanwhile
                    break
                if (peers := self._decide(found)) is not None:
                    self._accept(InvitationBody(self._directory.id, peers))
                    log.info(event("group formed", members=sum(bool(peer.folder) for peer in peers)))
                    break
                if self._detail != before:
                    before, warn_at_s, self.awaited = self._detail, loop.time() + _WARN_AFTER_S, ""
                elif loop.time() > warn_at_s:
                    warn_at_s = loop.time() + _WARN_EVERY_S
                    log.warning(event("waiting for the other namenodes", reason=self._detail))
                    self.awaited = "" if _has_member(found) else self._detail
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_ASK_EVERY_S):
                        await self._invited.wait()
        self.awaited = ""

    def _decide(self, found: Sequence[PresenceBody | str]) -> list[PeerBody] | None:
        """Return the members of the group that this namenode should found now, or None if it must wait.

        `found` holds each other namenode's status, or the reason why that is unavailable. Members that will be added
        later are returned without a directory id.
        """
        own = next(peer for peer in self._peers if peer.id == self._own)
        alone = [PeerBody(own.id, own.url, self._directory.id), *(peer for peer in self._peers if peer is not own)]
        state = self._directory.state
        if self._is_alone and not _has_member(found):
            return alone
        away = [text for text in found if isinstance(text, str)]
        present = [one for one in found if isinstance(one, PresenceBody)]
        if _has_member(found) and state == "used":
            self._detail = (
                "this namenode has its own metadata, but the others already form a group. If this namenode has "
                "continued without them, stop them and start them with empty folders"
            )
            return None
        if _has_member(found):
            self._detail = (
                "the other namenodes already form a group without this one: add it with "
                f"`dfs namenode add {own.id}@{_place(own.url)}`, after "
                f"`dfs namenode remove {own.id}` if this id was used with another folder"
            )
            return None
        if away:
            self._detail = "; ".join(away)
            return None
        if other := next((one for one in present if _urls(one.peers) != _urls(self._peers)), None):
            self._detail = f"namenode {other.id} lists different members: --peers must be the same for all"
            return None
        used = [one.id for one in present if one.state == "used"] + ([self._own] if state == "used" else [])
        if len(used) > 1:
            self._detail = (
                f"namenodes {sorted(used)} each have metadata: at most one may, so empty the folders of the others"
            )
            return None
        if used:
            self._detail = f"namenode {used[0]} is about to form the group from its metadata"
            return alone if used == [self._own] else None
        founder = min(one.id for one in self._peers)
        self._detail = f"namenode {founder} is about to form the group"
        if self._own != founder:
            return None
        folders = {one.id: one.folder for one in present} | {self._own: self._directory.id}
        return [PeerBody(peer.id, peer.url, folders[peer.id]) for peer in self._peers]

    async def invite(self, members: Callable[[], Sequence[PeerBody]], root: str) -> None:
        """Keep inviting the members that have not joined, including those added later.

        `root` is the cluster key to send them, or empty with a secret. Raises InputOutput or OSError.
        """
        founders = self._directory.founders
        async with self._session() as session:
            while True:
                waiting = [one for one in members() if one.folder not in self._joined]
                for peer in waiting:
                    await self._invite(
                        session,
                        peer,
                        InvitationBody(peer.folder, founders * (peer in founders), root, self._directory.given_up),
                    )
                await asyncio.sleep(_ASK_EVERY_S if waiting else _LOOK_EVERY_S)

    async def _invite(self, session: aiohttp.ClientSession, peer: PeerBody, invitation: InvitationBody) -> None:
        found = await self._presence(session, peer)
        if isinstance(found, str) or found.folder != peer.folder:
            return
        if found.state != "member":
            try:
                await self._request(session, peer, routes.GROUP_INVITATION, invitation, PresenceBody)
            except DfsError as error:
                log.info(event("namenode cannot be invited", id=peer.id, reason=error))
                return
        self._joined.add(peer.folder)

    async def presence_of(self, peer: PeerBody) -> PresenceBody:
        """Request a namenode's id, directory id and membership state.

        Raises Unavailable if it does not answer, or the error that it returns.
        """
        async with self._session() as session:
            return await self._request(session, peer, routes.GROUP_PRESENCE, self._mine(), PresenceBody)

    # ---------------------------------------------------------------------------------------------- requests

    def _session(self) -> aiohttp.ClientSession:
        return aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=self._tls.for_aiohttp), timeout=aiohttp.ClientTimeout(total=_ASK_S)
        )

    def _mine(self) -> PresenceBody:
        return PresenceBody(self._own, self._directory.id, self._directory.state, self._peers)

    async def _presence(self, session: aiohttp.ClientSession, peer: PeerBody) -> PresenceBody | str:
        try:
            found = await self._request(session, peer, routes.GROUP_PRESENCE, self._mine(), PresenceBody)
        except DfsError as error:
            return f"namenode {peer.id} at {_place(peer.url)}: {error}"
        if found.id != peer.id:
            return f"namenode {peer.id} at {_place(peer.url)}: it identifies itself as namenode {found.id}"
        return found

    async def _request(
        self, session: aiohttp.ClientSession, peer: PeerBody, path: str, message: msgspec.Struct, kind: type[T]
    ) -> T:
        body = msgspec.json.encode(message)
        nonce = self._chance.randbytes(_NONCE_BYTES).hex()  # prevents the replay of an earlier response
        key = None if self._keys is None else self._keys()[0]
        proof = "" if key is None else _proof(key, nonce, path, body)
        try:
            async with session.post(
                peer.url.rstrip("/") + path, data=body, headers={_HEADER_PROOF: proof}, allow_redirects=False
            ) as answer:
                data = await read_limited(answer, _BODY_MAX)
                if answer.status != 200:
                    raise decode_error(data, answer.status)
                given = answer.headers.get(_HEADER_PROOF, "")
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise Unavailable(why_no_answer(error)) from error
        if key is not None and not _matches(given, _proof(key, nonce, "answer", data)):
            raise AccessDenied("the other namenode has a different secret (DFS_SECRET_FILE)")
        try:
            return msgspec.json.decode(data, type=kind)
        except UNDECODABLE as error:
            raise InvalidArgument(f"the other namenode's response cannot be decoded: {error}") from error

    # --------------------------------------------------------------------------------------------- answering

    async def _handle_presence(self, request: web.Request) -> web.Response:
        signature, _ = await self._read_request(request, PresenceBody)
        return self._answer(signature)

    async def _handle_invitation(self, request: web.Request) -> web.Response:
        signature, invitation = await self._read_request(request, InvitationBody)
        if invitation.folder != self._directory.id:
            raise InvalidArgument("the invitation to the group is for a different data directory")
        state = self._directory.state
        if state == "used":
            raise InvalidArgument("this namenode already has metadata: a new member must start with an empty folder")
        if state == "empty":
            self._accept(invitation)
            log.info(event("invited to a group", founders=len(invitation.founders)))
        self._invited.set()
        return self._answer(signature)

    async def _read_request(self, request: web.Request, kind: type[T]) -> tuple[_Signature | None, T]:
        """Authenticate and decode a request. Its signature is None if there is no secret.

        Raises AccessDenied or InvalidArgument.
        """
        if request.method != "POST":
            raise web.HTTPMethodNotAllowed(request.method, ["POST"])
        body = await whole_body(request, _BODY_MAX)
        signature = None
        if self._keys is not None:
            signature = _recognised(self._keys(), request.headers.get(_HEADER_PROOF, ""), request.path, body)
        elif not self._is_trusted(request):
            raise AccessDenied("without a secret (DFS_SECRET_FILE), namenodes form a group only over the join port")
        try:
            return signature, msgspec.json.decode(body, type=kind)
        except UNDECODABLE as error:
            raise InvalidArgument(f"the other namenode's request cannot be decoded: {error}") from error

    def _answer(self, signature: _Signature | None) -> web.Response:
        data = msgspec.json.encode(self._mine())
        headers = {} if signature is None else {_HEADER_PROOF: _proof(signature.key, signature.nonce, "answer", data)}
        return web.Response(body=data, content_type="application/json", headers=headers)


def _has_member(found: Sequence[PresenceBody | str]) -> bool:
    return any(isinstance(one, PresenceBody) and one.state == "member" for one in found)


def _recognised(keys: Sequence[bytes], proof: str, path: str, body: bytes) -> _Signature:
    """Find the key that signed a request. Raises AccessDenied if there is none."""
    nonce, _, _ = proof.partition(" ")
    for key in keys:
        if _matches(proof, _proof(key, nonce, path, body)):
            return _Signature(key, nonce)
    raise AccessDenied("invalid request signature: all namenodes need the same secret (DFS_SECRET_FILE)")


def _proof(key: bytes, nonce: str, what: str, body: bytes) -> str:
    """Sign a request or its response, which share the nonce."""
    return f"{nonce} {mac(key, nonce, what, body).hex()}"


def _matches(given: str, proof: str) -> bool:
    return hmac.compare_digest(given.encode("utf-8", "replace"), proof.encode("utf-8", "replace"))


def _urls(peers: Sequence[PeerBody]) -> set[tuple[int, str]]:
    return {(peer.id, peer.url) for peer in peers}


def _place(url: str) -> str:
    return url.partition("://")[2].rstrip("/")
