"""How namenodes become a group: each is told all of them, and one begins it once it has met the others.

    all are empty                    the one with the lowest number begins a group of all
    one has a namenode's metadata    that one begins a group of its own, and takes in the others as they come
    one is in a group already        it invites whom the group knows; who is new waits to be added

An empty directory is in no group before it is invited, and none that was in one is invited again: it might vote twice.
What is said is signed where there is a secret, and taken from this machine alone where there is none.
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
from dfslib.namenode.group.directory import Directory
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
"""For members who were added."""
_TELL_AFTER_S: Final = 3.0
"""Members are started one after the other."""
_TELL_EVERY_S: Final = 30.0
_BODY_MAX: Final = 64 << 10
_HEADER_PROOF: Final = "X-DFS-Proof"
_ONCE_BYTES: Final = 16


class _Asked(NamedTuple):
    """By which key, and what the answer has in common with the question."""

    key: bytes
    once: str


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
        """`peers`: all members, this one among them, as the operator names them. `keys`: None where there is no secret.
        `accept` makes the directory one of that group's, durably; it raises OSError. `is_alone`: begin a group of one,
        unless another one answers that it is in a group. `is_trusted`: whether to accept an unsigned request."""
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
        self._there = {directory.id}
        """Directories that are members', as they say."""
        self._detail = "the namenodes of the group have not met yet"
        """What it waits for, for people."""
        self.awaited = ""
        """The same, where that has lasted, and there is no group that could be asked."""

    def handlers(self) -> Mapping[str, Handler]:
        """By their path; each is a POST."""
        return {routes.GROUP_PRESENCE: self._tell_presence, routes.GROUP_INVITATION: self._be_invited}

    async def run(self) -> None:
        """Until this directory is a member's. Raises OSError where it cannot be made one."""
        loop = asyncio.get_running_loop()
        before, tell_at_s = "", 0.0
        async with self._session() as session:
            while not self._directory.is_member():
                found = await asyncio.gather(
                    *(self._presence(session, peer) for peer in self._peers if peer.id != self._own)
                )
                if self._directory.is_member():  # invited meanwhile
                    break
                if (peers := self._decide(found)) is not None:
                    self._accept(InvitationBody(self._directory.id, peers))
                    log.info(event("group begun", members=sum(bool(peer.folder) for peer in peers)))
                    break
                if self._detail != before:
                    before, tell_at_s, self.awaited = self._detail, loop.time() + _TELL_AFTER_S, ""
                elif loop.time() > tell_at_s:
                    tell_at_s = loop.time() + _TELL_EVERY_S
                    log.warning(event("waiting for the other namenodes", reason=self._detail))
                    self.awaited = "" if _has_member(found) else self._detail
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_ASK_EVERY_S):
                        await self._invited.wait()
        self.awaited = ""

    def _decide(self, found: Sequence[PresenceBody | str]) -> list[PeerBody] | None:
        """The members of the group that this one is to begin, and without a folder who is to be added as it comes; None
        where that is not its part now. `found`: of each other one its presence, or why there is none."""
        own = next(peer for peer in self._peers if peer.id == self._own)
        alone = [PeerBody(own.id, own.url, self._directory.id), *(peer for peer in self._peers if peer is not own)]
        state = self._directory.state
        if self._is_alone and not _has_member(found):
            return alone
        away = [text for text in found if isinstance(text, str)]
        present = [one for one in found if isinstance(one, PresenceBody)]
        if _has_member(found) and state == "used":
            self._detail = (
                "this directory has metadata of its own, and others have that of a group: where this one has gone on "
                "without them, stop them, and start them with empty folders"
            )
            return None
        if _has_member(found):
            self._detail = (
                "the others are a group already, and this directory is not in it: "
                f"`dfs namenode add {own.id}@{_place(own.url)}` takes it in, after "
                f"`dfs namenode remove {own.id}` where another directory has had that number"
            )
            return None
        if away:
            self._detail = "; ".join(away)
            return None
        if other := next((one for one in present if _urls(one.peers) != _urls(self._peers)), None):
            self._detail = f"namenode {other.id} was told of other members: --peers has to be the same for all of them"
            return None
        used = [one.id for one in present if one.state == "used"] + ([self._own] if state == "used" else [])
        if len(used) > 1:
            self._detail = f"namenodes {sorted(used)} have metadata each: a group is begun by one that has, or by none"
            return None
        if used:
            self._detail = f"namenode {used[0]} begins the group with its metadata"
            return alone if used == [self._own] else None
        founder = min(one.id for one in self._peers)
        self._detail = f"namenode {founder} begins the group"
        if self._own != founder:
            return None
        folders = {one.id: one.folder for one in present} | {self._own: self._directory.id}
        return [PeerBody(peer.id, peer.url, folders[peer.id]) for peer in self._peers]

    async def invite(self, members: Callable[[], Sequence[PeerBody]], root: str) -> None:
        """Have all `members` take part, also those who are added later. `root`: as in InvitationBody. Raises
        InputOutput, OSError."""
        founders = self._directory.founders
        async with self._session() as session:
            while True:
                waiting = [one for one in members() if one.folder not in self._there]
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
                await self._ask(session, peer, routes.GROUP_INVITATION, invitation, PresenceBody)
            except DfsError as error:
                log.info(event("namenode cannot be invited", id=peer.id, reason=error))
                return
        self._there.add(peer.folder)

    async def presence_of(self, peer: PeerBody) -> PresenceBody:
        """Raises Unavailable where it does not answer, and what it refuses with."""
        async with self._session() as session:
            return await self._ask(session, peer, routes.GROUP_PRESENCE, self._mine(), PresenceBody)

    # ------------------------------------------------------------------------------------------------ asking

    def _session(self) -> aiohttp.ClientSession:
        return aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=self._tls.for_aiohttp), timeout=aiohttp.ClientTimeout(total=_ASK_S)
        )

    def _mine(self) -> PresenceBody:
        return PresenceBody(self._own, self._directory.id, self._directory.state, self._peers)

    async def _presence(self, session: aiohttp.ClientSession, peer: PeerBody) -> PresenceBody | str:
        try:
            found = await self._ask(session, peer, routes.GROUP_PRESENCE, self._mine(), PresenceBody)
        except DfsError as error:
            return f"namenode {peer.id} at {_place(peer.url)}: {error}"
        if found.id != peer.id:
            return f"namenode {peer.id} at {_place(peer.url)}: it says that it is namenode {found.id}"
        return found

    async def _ask(
        self, session: aiohttp.ClientSession, peer: PeerBody, path: str, message: msgspec.Struct, kind: type[T]
    ) -> T:
        body = msgspec.json.encode(message)
        once = self._chance.randbytes(_ONCE_BYTES).hex()  # no answer of before is one to this
        key = None if self._keys is None else self._keys()[0]
        proof = "" if key is None else _proof(key, once, path, body)
        try:
            async with session.post(
                peer.url.rstrip("/") + path, data=body, headers={_HEADER_PROOF: proof}, allow_redirects=False
            ) as answer:
                data = await read_limited(answer, _BODY_MAX)
                if answer.status != 200:
                    raise decode_error(data, answer.status)
                said = answer.headers.get(_HEADER_PROOF, "")
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise Unavailable(why_no_answer(error)) from error
        if key is not None and not _is(said, _proof(key, once, "answer", data)):
            raise AccessDenied("it has another secret than this one (DFS_SECRET_FILE)")
        try:
            return msgspec.json.decode(data, type=kind)
        except UNDECODABLE as error:
            raise InvalidArgument(f"its answer cannot be read: {error}") from error

    # --------------------------------------------------------------------------------------------- answering

    async def _tell_presence(self, request: web.Request) -> web.Response:
        asked, _ = await self._heard(request, PresenceBody)
        return self._answer(asked)

    async def _be_invited(self, request: web.Request) -> web.Response:
        asked, invitation = await self._heard(request, InvitationBody)
        if invitation.folder != self._directory.id:
            raise InvalidArgument("this invites another directory than the one that is here")
        state = self._directory.state
        if state == "used":
            raise InvalidArgument("this namenode has metadata of its own: a member begins with an empty directory")
        if state == "empty":
            self._accept(invitation)
            log.info(event("invited to a group", founders=len(invitation.founders)))
        self._invited.set()
        return self._answer(asked)

    async def _heard(self, request: web.Request, kind: type[T]) -> tuple[_Asked | None, T]:
        """What was sent, and how that was shown to be a namenode's; None where there is no secret. Raises AccessDenied,
        InvalidArgument."""
        if request.method != "POST":
            raise web.HTTPMethodNotAllowed(request.method, ["POST"])
        body = await whole_body(request, _BODY_MAX)
        asked = None
        if self._keys is not None:
            asked = _recognised(self._keys(), request.headers.get(_HEADER_PROOF, ""), request.path, body)
        elif not self._is_trusted(request):
            raise AccessDenied("without a secret (DFS_SECRET_FILE), namenodes form a group only over the join port")
        try:
            return asked, msgspec.json.decode(body, type=kind)
        except UNDECODABLE as error:
            raise InvalidArgument(f"the message cannot be read: {error}") from error

    def _answer(self, asked: _Asked | None) -> web.Response:
        data = msgspec.json.encode(self._mine())
        headers = {} if asked is None else {_HEADER_PROOF: _proof(asked.key, asked.once, "answer", data)}
        return web.Response(body=data, content_type="application/json", headers=headers)


def _has_member(found: Sequence[PresenceBody | str]) -> bool:
    return any(isinstance(one, PresenceBody) and one.state == "member" for one in found)


def _recognised(keys: Sequence[bytes], proof: str, path: str, body: bytes) -> _Asked:
    """Raises AccessDenied."""
    once, _, _ = proof.partition(" ")
    for key in keys:
        if _is(proof, _proof(key, once, path, body)):
            return _Asked(key, once)
    raise AccessDenied("this is for namenodes with the same secret (DFS_SECRET_FILE)")


def _proof(key: bytes, once: str, what: str, body: bytes) -> str:
    """Of what is asked and of its answer, which have `once` in common."""
    return f"{once} {mac(key, once, what, body).hex()}"


def _is(said: str, proof: str) -> bool:
    return hmac.compare_digest(said.encode("utf-8", "replace"), proof.encode("utf-8", "replace"))


def _urls(peers: Sequence[PeerBody]) -> set[tuple[int, str]]:
    return {(peer.id, peer.url) for peer in peers}


def _place(url: str) -> str:
    return url.partition("://")[2].rstrip("/")
