"""What the namenode knows its datanodes by, and the passes that it gives for them.

Holds no more than the keys of datanodes that have come since the process started: each is derived from the root, and
what a datanode shows says from which salt. Which of them have shown a key at all is in the metadata (AdmittedRecord).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import count
from random import Random
from typing import Final, NamedTuple

from dfslib.errors import AccessDenied, Unproven
from dfslib.model import Attr, BlockId, InodeId, NodeId, is_exporter
from dfslib.namenode.membership.reading_keys import ReadingKeys
from dfslib.runtime.clocks import Clock
from dfslib.security import passes
from dfslib.security.keys import OF_SECRET, Root, RootKey, hidden
from dfslib.security.signatures import (
    LIFE_BYTES,
    Heard,
    Message,
    Signature,
    answer_mac,
    is_signed,
    parse_signature,
    sign,
)
from dfslib.server_urls import Place, place_of
from dfslib.transfer.fan_out import Recipient
from dfslib.wire import routes
from dfslib.wire.given_keys import OwnKeyBody, ReadingKeyBody

_APPROVED: Final = "1" * 8
"""The salt of an approved server's key starts with this. The key is derived from the salt, so it cannot be forged."""


class Signed(NamedTuple):
    """What a datanode has signed with, and `root`, the name of the root key from which that comes."""

    signature: Signature
    key: bytes
    root: str

    @property
    def node(self) -> NodeId:
        return NodeId(self.signature.node)

    @property
    def is_approved(self) -> bool:
        """Whether an operator has let it in, of which an old copy of the metadata may know nothing."""
        return self.signature.salt.startswith(_APPROVED)


class _Process(NamedTuple):
    """A datanode's, with the key that it knows."""

    node: NodeId
    salt: str
    life: str
    key: bytes


class Trust:
    def __init__(
        self,
        root: Root,
        clock: Clock,
        chance: Random,
        accepts: Callable[[NodeId, str], bool] = lambda node, salt: True,
        *,
        has_secret: bool,
    ) -> None:
        """`has_secret`: the root is an operator's, and datanodes have it, too. `accepts`: whether a datanode's key with
        this salt is worth anything."""
        self.root: Final = root
        self.has_secret: Final = has_secret
        self._clock = clock
        self._chance = chance
        self._accepts = accepts
        self._began_s = clock.wall_ns() / 1e9 - clock.monotonic_s()
        self._life = chance.randbytes(LIFE_BYTES).hex()
        self._newcomer = self._life[:8]
        """The beginning of the salts of datanodes that the metadata did not know when this process gave them a key."""
        self.readings: Final = ReadingKeys(root, lambda: self.now_s)
        self._heard = Heard()
        self._numbers = count(1)
        self._latest: dict[NodeId, _Process] = {}
        """Of datanodes that have come."""
        self._datanodes: dict[Place, _Process] = {}
        """Whom a request reaches. Copies of a volume have the same id, and are other processes."""
        self._exporters: dict[Place, _Process] = {}
        """Apart from those: an exporter may name any address."""

    @property
    def now_s(self) -> float:
        """The time by which passes expire. It does not jump with the wall clock."""
        return self._began_s + self._clock.monotonic_s()

    def take_secret(self, keys: Sequence[RootKey]) -> None:
        """The operator has given these now. Datanodes have them, too, and those of before as long as one of the two was
        the other's successor."""
        self.root.keys = tuple(keys)
        self._latest = {node: self._renewed(process) for node, process in self._latest.items()}
        self._datanodes = {place: self._renewed(process) for place, process in self._datanodes.items()}
        self._exporters = {place: self._renewed(process) for place, process in self._exporters.items()}

    def _renewed(self, process: _Process) -> _Process:
        if process.salt != OF_SECRET:
            return process
        return process._replace(key=self.root.first.of_datanode(process.node, OF_SECRET))

    # ----------------------------------------------------------------------------------------- what datanodes say

    @property
    def challenge(self) -> str:
        """What a datanode has to know in order to sign."""
        return f"{self._life} {self.root.first.name}"

    def enrol(self, node: NodeId, *, is_known: bool, is_approved: bool) -> tuple[str, bytes]:
        """A new key for a datanode, with its salt. Whether it may have one is the caller's to know. `is_known`: to the
        metadata."""
        mark = _APPROVED if is_approved else "" if is_known else self._newcomer
        salt = mark + self._chance.randbytes(8).hex()[len(mark) :]
        return salt, self.root.first.of_datanode(node, salt)

    def hear(self, text: str, message: Message) -> Signed | None:
        """By whom a request is signed, if a datanode has made it for this process and it was not heard before."""
        signature = parse_signature(text)
        if signature is None or signature.to != self._life:
            return None
        for root in self.root.keys:
            key = root.of_datanode(signature.node, signature.salt)
            if is_signed(key, signature, message):
                is_new = self._heard.is_new(signature.by, signature.number)
                return Signed(signature, key, root.name) if is_new else None
        return None

    def require_worth(self, by: Signed) -> None:
        """Raises Unproven where the key counts for nothing any more."""
        if not self._accepts(by.node, by.signature.salt):
            raise Unproven(
                f"the key of datanode {by.node} is worth nothing any more: it was revoked, or has another one"
            )

    def is_newcomer(self, by: Signed) -> bool:
        """Whether it got its key since this process started, for nothing, and was unknown before."""
        return by.signature.salt.startswith(self._newcomer)

    def met(self, url: str, by: Signed) -> None:
        """This datanode can be asked at `url`."""
        process = _Process(by.node, by.signature.salt, by.signature.by, by.key)
        at = self._exporters if is_exporter(by.node) else self._datanodes
        self._latest[by.node] = at[place_of(url)] = self._renewed(process)

    def forget(self, node: NodeId) -> None:
        """It is asked for nothing any more, and gets nothing."""
        self._latest.pop(node, None)
        self._datanodes = {place: process for place, process in self._datanodes.items() if process.node != node}
        self._exporters = {place: process for place, process in self._exporters.items() if process.node != node}
        self.readings.forget(node)

    def answer(self, by: Signed, body: bytes) -> str:
        return answer_mac(by.key, by.signature, body)

    def readings_for(self, by: Signed, known: Sequence[str] = ()) -> list[ReadingKeyBody]:
        """All of them, unless it knows just these."""
        keys = self.readings.all
        if [key.name for key in keys] == list(known):
            return []
        return [
            ReadingKeyBody(
                key.name, hidden(key.key, by.key, f"{by.signature.mac} {key.name}".encode()).hex(), key.until_s
            )
            for key in keys
        ]

    def has_news_for(self, by: Signed, known: Sequence[str]) -> bool:
        """Whether there are other keys than it has; it is not to wait for them."""
        return list(known) != [key.name for key in self.readings.all] or self.key_for(by) is not None

    def key_for(self, by: Signed) -> OwnKeyBody | None:
        """A key from the first root, for a datanode that has none and cannot make it itself."""
        root, salt = self.root.first, by.signature.salt
        if by.root == root.name or salt == OF_SECRET:
            return None
        key = hidden(root.of_datanode(by.node, salt), by.key, f"{by.signature.mac} own".encode())
        return OwnKeyBody(root.name, salt, key.hex())

    # ------------------------------------------------------------------------------------- what datanodes are asked

    def headers(
        self, method: str, host: str | None, port: int | None, target: str, given: Mapping[str, str]
    ) -> dict[str, str]:
        """What is to be shown with a request to a datanode that has the headers `given`."""
        if routes.HEADER_PASS not in given and target.startswith(routes.BLOCKS) and method in ("GET", "HEAD"):
            return {routes.HEADER_PASS: self.reading()}
        return self._signed(self._datanodes.get((host, port)), method, target, given)

    def headers_for_exporter(
        self, method: str, host: str | None, port: int | None, target: str, given: Mapping[str, str]
    ) -> dict[str, str]:
        """As `headers`. An exporter names its address itself: whatever that is, it is shown nothing of datanodes."""
        return self._signed(self._exporters.get((host, port)), method, target, given)

    def _signed(self, process: _Process | None, method: str, target: str, given: Mapping[str, str]) -> dict[str, str]:
        if process is None or routes.HEADER_PASS in given:
            return {}
        unsigned = Signature(process.node, process.salt, self._life, process.life, next(self._numbers), "")
        about = routes.signed_headers(given)
        return {routes.HEADER_SIGNATURE: str(sign(process.key, unsigned, Message(method, target, about=about)))}

    # --------------------------------------------------------------------------------------------------- passes

    def reading(self) -> str:
        """For all blocks, at all datanodes."""
        return passes.make_pass(self.readings.used.key, passes.BLOCKS, self.now_s)

    def part(self, block: BlockId, start: int, end: int) -> str:
        """For bytes [start, end) of a block, at all datanodes."""
        return passes.make_pass(self.readings.used.key, passes.of_part(routes.part(block, start, end)), self.now_s)

    def writing(self, node: NodeId, block: BlockId) -> str:
        """For a new block at one datanode; "" where that has no key."""
        return self._pass_of(node, passes.of_write(block))

    def _pass_of(self, node: NodeId, what: passes.What) -> str:
        """That this node alone accepts; "" where it has no key."""
        known = self._latest.get(node)
        return "" if known is None else passes.make_pass(known.key, what, self.now_s)

    def has_given(self, node: NodeId, what: passes.What, text: str) -> bool:
        """Whether this is a pass that this node alone accepts, and has not expired."""
        known = self._latest.get(node)
        if known is None:
            return False
        try:
            passes.require_pass(known.key, what, text, self.now_s)
        except AccessDenied:
            return False
        return True

    def sending(self, block: BlockId, required: int, targets: Sequence[Recipient]) -> str:
        """For whoever has a datanode send a new block to these."""
        what = passes.of_grant(block, required, [(target.node, target.url) for target in targets])
        return passes.make_pass(self.readings.used.key, what, self.now_s)

    def exported(self, exporter: NodeId, export: InodeId, path: bytes, user: bytes) -> str:
        """Where a file of an export is at its exporter, with the pass for it. `user`: see Principal.numbers."""
        shown = self._pass_of(exporter, passes.of_exported(export, path, user))
        return routes.with_pass(routes.exported(export, path, user), shown)

    def export(self, exporter: NodeId, export: InodeId, user: bytes, *, writes: bool) -> str:
        """As `exported`, for all that the export has. `writes`: and to change it."""
        shown = self._pass_of(exporter, passes.of_export(export, user, writes=writes))
        return routes.with_pass(routes.export(export, user), shown)

    def file(self, attr: Attr, name: bytes, path: bytes) -> str:
        """Where a file is at any datanode, with the pass for it. `path`: by which it was found."""
        shown = passes.make_pass(self.readings.used.key, passes.of_file(attr.ino, attr.version), self.now_s)
        return routes.with_pass(routes.file(attr.ino, attr.version, name, path, attr.mtime_ns), shown)

    def tree(self, path: bytes, within: bytes) -> str:
        """Where a directory is, as an archive. `within`: what bounds who asks (Principal.bounds)."""
        shown = passes.make_pass(self.readings.used.key, passes.of_tree(path, within), self.now_s)
        return routes.with_pass(routes.tree(path, within), shown)

    def batch(self, within: bytes) -> str:
        """Where many files can be read with one request; `within` as above."""
        shown = passes.make_pass(self.readings.used.key, passes.of_batch(within), self.now_s)
        return routes.with_pass(routes.batch(within), shown)
