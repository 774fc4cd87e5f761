"""Decides which datanodes and exporters get a key, and lets administrators approve and revoke them.

    requests a key --> has a key --> joins        in an open cluster, on the join port, or with an admin token
              |          ^
              +--> waits +-- dfs node approve     otherwise (access/policy.py)
                     ^
    a datanode ------+------ dfs node revoke

A server with the cluster secret derives its key itself.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from msgspec.structs import replace

from dfslib.errors import InvalidArgument, NotFound, Unproven
from dfslib.model import NodeId
from dfslib.namenode.access.policy import Policy
from dfslib.namenode.membership.orders import Orders
from dfslib.namenode.membership.registry import Registry
from dfslib.namenode.membership.standings import WAITING_MAX, WaitingList
from dfslib.namenode.membership.trust import Signed, Trust
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn, Txn
from dfslib.namenode.namespace import holders, records
from dfslib.namenode.namespace.standing import (
    GenerationRecord,
    Standing,
    StandingRecord,
    end_generation,
    put_standing,
)
from dfslib.namenode.recovery.cluster import Cluster, State
from dfslib.runtime.logs import event
from dfslib.security.keys import OF_SECRET
from dfslib.wire.members import MemberBody
from dfslib.wire.messages import EnrolAnswer

log = logging.getLogger("dfs.membership")

LETTERS_MIN: Final = 8
"""Of an id where only its beginning is given: a slip of one or two would mean another datanode."""
_ALONE_COUNTED: Final = 1000
_LOOK_S: Final = 0.05
_LOOKS: Final = 100
"""While blocks are on their way to a datanode: five seconds, in which it gets no others."""


class NewBlocks(Protocol):
    """Blocks that are not in the metadata yet, as BlockWriter counts them."""

    def count_sent_to(self, node: NodeId) -> int: ...

    def count_granted_on(self, node: NodeId) -> int: ...


class Acceptance:
    def __init__(
        self,
        engine: MetadataEngine,
        trust: Trust,
        cluster: Cluster,
        registry: Registry,
        orders: Orders,
        new_blocks: NewBlocks,
        monotonic: Callable[[], float],
        now_ns: Callable[[], int],
        policy: Policy,
        had_token: Callable[[], bool],
    ) -> None:
        self._engine = engine
        self._trust = trust
        self._cluster = cluster
        self._registry = registry
        self._standings = registry.standings
        self._orders = orders
        self._new_blocks = new_blocks
        self._monotonic = monotonic
        self._now_ns = now_ns
        self._policy = policy
        self._had_token = had_token
        self._cleared: dict[NodeId, str] = {}
        """The addresses of approved servers that have not joined yet, if the approval is not in the metadata: it may
        not be open. Joining makes a server known, and ends its need for an approval."""
        self._waiting = WaitingList()
        self._revoking = asyncio.Lock()
        """One after the other: each of two would rely on the other's copies."""

    @property
    def _is_closed(self) -> bool:
        """Whether new servers need the secret or an approval."""
        needs_approval = self._policy.needs_approval
        return self._trust.has_secret or (self._had_token() if needs_approval is None else needs_approval)

    async def enrol(self, node: NodeId, address: str, *, is_vouched: bool) -> EnrolAnswer:
        """Give a server a key. `is_vouched`: its request counts as an approval, unless the server was revoked.

        Raises Unproven if it has a key already, or has to wait for an approval.
        """
        known = self._registry.admitted(node, self._monotonic())
        if known is not None and self._trust.root.named(known.record.root):
            raise Unproven(
                f"datanode {node} has a key, which this process does not show. If its volume has lost it: "
                f"`dfs forget {node[:8]}`, and it may have a new one"
            )
        record = self._standings.get(node)
        is_free = record is None or record.standing is Standing.MEMBER
        if is_free and is_vouched:
            self._clear(node, address)
        if is_free:
            is_approved = self._cleared.get(node) == address
        else:
            is_approved = record is not None and record.standing is Standing.APPROVED and record.address == address
        # An id is no proof. It is enough only for a member from before there were keys, and on loopback.
        is_member = known is not None and not (known.record.root and self._policy.is_public)
        is_let_in = not self._is_closed or (is_member and not self._trust.has_secret)
        if not is_approved and not (is_free and is_let_in):
            raise self._wait(node, address)
        salt, key = self._trust.enrol(node, is_known=known is not None, is_approved=is_approved)
        if record is not None:
            await self._put(replace(record, salt=salt))
        log.info(event("datanode is given a key", node=node, address=address))
        return EnrolAnswer(salt, key.hex())

    def _clear(self, node: NodeId, address: str) -> None:
        self._cleared[node] = address
        if len(self._cleared) > WAITING_MAX:
            del self._cleared[next(iter(self._cleared))]

    def require(self, by: Signed, address: str) -> None:
        """That a datanode which joins is one, as is known now. Raises Unproven."""
        self._trust.require_worth(by)
        if self._has_to_wait(by):
            raise self._wait(by.node, address)

    def is_doubted(self, by: Signed) -> bool:
        """Whether this may be a stranger, whose claim of newer metadata must not replace the metadata here."""
        return self._trust.is_newcomer(by) or (self._has_to_wait(by) and not by.is_approved)

    def _has_to_wait(self, by: Signed) -> bool:
        """Whether a server that has a key needs an approval: it got the key while the cluster was open."""
        if by.signature.salt == OF_SECRET or (by.is_approved and by.node in self._cleared):
            return False
        is_new = self._standings.get(by.node) is None and self._registry.admitted(by.node, self._monotonic()) is None
        return is_new and self._is_closed

    def _wait(self, node: NodeId, address: str) -> Unproven:
        """Put a server on the waiting list, and return the error that tells it how to get in."""
        approve = f"dfs node approve {node[:LETTERS_MIN]}"
        if self._waiting.ask(node, address, self._monotonic(), self._now_ns()):
            log.warning(event("datanode waits to be let in", node=node, address=address, action=approve))
        secret = ", or give it the secret that the servers of this cluster have (DFS_SECRET_FILE)"
        return Unproven(f"datanode {node} is not let in: `{approve}`{secret if self._trust.has_secret else ''}")

    def joined(self, node: NodeId) -> StandingRecord | None:
        """A datanode has come. If it was approved, what is to be kept of that: nobody else is given a key for it."""
        self._waiting.end(node)  # an approval that is repeated would take its key from it
        self._cleared.pop(node, None)
        record = self._standings.get(node)
        if record is None or record.standing is not Standing.APPROVED:
            return None
        record = replace(record, standing=Standing.MEMBER)
        self._standings.put(record)
        return record

    async def showed(self, by: Signed) -> None:
        """A datanode that has joined signs with a key from another root than before: nobody else is given one for
        it."""
        known = self._registry.admitted(by.node, self._monotonic())
        if known is not None and known.record.root != by.root:
            record = replace(known.record, root=by.root, keyed_ns=self._now_ns())
            self._registry.remember(record)
            if known.url:
                self._trust.met(known.url, by)  # it does not take the old key for long
            await self._engine.transact(partial(_remember, record))

    async def approve(self, wanted: str) -> None:
        """Let a datanode in that waits; named by its id, the beginning of that, or its address. Raises NotFound,
        InvalidArgument."""
        waiting = self._waiting.all(self._monotonic())
        found = [one for one in waiting if one.node.startswith(wanted) or one.address == wanted]
        let_in = [one.node_id for one in self._standings.all() if one.standing is Standing.APPROVED or one.salt]
        let_in += self._cleared
        if not found and len(wanted) >= LETTERS_MIN and any(node.startswith(wanted) for node in let_in):
            return  # the answer to this was lost
        if not found:
            raise NotFound("no datanode of this id or address waits to be let in", wanted)
        if len(found) > 1:
            raise InvalidArgument(f"several wait: {', '.join(f'{one.node} at {one.address}' for one in found)}", wanted)
        (one,) = found
        if len(wanted) < LETTERS_MIN and one.address != wanted:
            raise InvalidArgument(f"at least {LETTERS_MIN} letters of a datanode's id are wanted", wanted)
        self._waiting.end(one.node, one.address)  # first: it may come, and who asked for this may ask again
        if self._cluster.state is State.OPEN:
            await self._put(StandingRecord(one.node, Standing.APPROVED, self._now_ns(), one.address))
        else:  # a commit now would fork the history of a store that may be an old copy
            self._clear(one.node, one.address)
        log.info(event("datanode is let in", node=one.node, address=one.address))

    async def revoke(self, node: NodeId, *, by_force: bool) -> None:
        """Keep a datanode out from now on, whatever it has. Raises InvalidArgument where blocks would be lost, unless
        `by_force`."""
        async with self._revoking:
            await self._keep_out(node, by_force=by_force)

    async def _keep_out(self, node: NodeId, *, by_force: bool) -> None:
        record, datanode = self._standings.get(node), self._registry.get(node)
        if record is not None and record.standing is Standing.REVOKED:
            return
        if datanode is not None and not by_force:
            with self._registry.avoiding(node):
                await self._require_other_copies(node)
        url = datanode.url if datanode is not None else record.address if record is not None else ""
        revoked = StandingRecord(node, Standing.REVOKED, self._now_ns(), url)
        self._standings.put(revoked)  # first: from here on nothing of it is heard
        self._strike(node)
        generation = await self._engine.transact(lambda txn: _revoke(txn, revoked))
        self._trust.readings.opened(generation)
        log.warning(event("datanode revoked", node=node, url=url))

    async def _require_other_copies(self, node: NodeId) -> None:
        """Of a datanode that gets no new blocks. Those on their way to it are in no snapshot yet, and may take the
        place of a file's bytes in the metadata: so they are waited for. Raises InvalidArgument."""
        for _ in range(_LOOKS):
            if self._new_blocks.count_sent_to(node):
                await asyncio.sleep(_LOOK_S)
                continue
            granted = self._new_blocks.count_granted_on(node)
            if alone := await asyncio.to_thread(self._engine.read_long, lambda txn: self._count_alone(txn, node)):
                more = "at least " if alone == _ALONE_COUNTED else ""
                raise InvalidArgument(
                    f"{more}{alone} blocks have no copy on another datanode that is there: "
                    f"`dfs drain {node[:LETTERS_MIN]} --wait` first, or `--force` to lose them",
                    node,
                )
            # A mount may have committed one meanwhile.
            if self._new_blocks.count_granted_on(node) == granted and not self._new_blocks.count_sent_to(node):
                return
        raise InvalidArgument("blocks on their way to it may have no other copy: ask again, or `--force`", node)

    async def forget(self, node: NodeId) -> None:
        """Strike a datanode. One that comes back is new, also to whoever lets datanodes in. Where an operator has
        decided about it, none of the keys counts that it was given: one of them may have been revoked."""
        ended = None
        if self._standings.get(node) is not None:
            self._standings.put(ended := StandingRecord(node, Standing.MEMBER, self._now_ns()))
        self._strike(node)  # first: what joins from now on is entered after the deletion
        await self._engine.transact(partial(_forget, node, ended))

    def _strike(self, node: NodeId) -> None:
        self._cleared.pop(node, None)
        self._registry.forget(node)
        self._trust.forget(node)
        self._orders.forget(node)

    def _count_alone(self, txn: ReadTxn, node: NodeId) -> int:
        """Blocks in use that no other datanode has that can be read from."""
        there = {other.id for other in self._registry.readable(self._monotonic())} - {node}
        index = holders.find_index(txn)
        if index is not None and index.is_kept:
            held = ((block, records.find_block(txn, block)) for block in holders.scan_held(txn, node))
        else:
            held = ((block, record) for block, record in records.scan_blocks(txn) if node in record.nodes)
        count = 0
        for _, record in held:
            if record is not None and record.wants_copies and there.isdisjoint(record.nodes):
                count += 1
                if count == _ALONE_COUNTED:
                    break
        return count

    async def _put(self, record: StandingRecord) -> None:
        self._standings.put(record)
        await self._engine.transact(lambda txn: put_standing(txn, record))

    def count_waiting(self) -> int:
        """Return how many servers wait for approval."""
        return len(self._waiting.all(self._monotonic()))

    def members(self) -> list[MemberBody]:
        """All datanodes, those who wait and those who are kept out."""
        now_s = self._monotonic()
        found = []
        for node in self._registry.all():
            admitted = self._registry.admitted(node.id, now_s)
            root = admitted.record.root if admitted is not None else ""
            keyed_ns = admitted.record.keyed_ns if admitted is not None else 0
            state = self._registry.state(node, now_s)
            found.append(MemberBody(node.id, node.url, state.value, root, _seconds(keyed_ns), node.blocks, node.used))
        waiting = self._waiting.all(now_s)
        for record in self._standings.all():
            if record.standing is Standing.MEMBER or self._registry.get(record.node_id) is not None:
                continue
            asks = any(one.node == record.node_id for one in waiting)
            found.append(
                MemberBody(
                    record.node_id, record.address, record.standing.value, since=_seconds(record.since_ns), asks=asks
                )
            )
        known = {member.id for member in found}
        found += [
            MemberBody(one.node, one.address, "waiting", since=_seconds(one.since_ns), asks=True)
            for one in waiting
            if one.node not in known
        ]
        return found


def _remember(record: records.AdmittedRecord, txn: Txn) -> None:
    records.put_admitted(txn, record)


def _forget(node: NodeId, standing: StandingRecord | None, txn: Txn) -> None:
    holders.delete_node(txn, node)
    if standing is not None:
        put_standing(txn, standing)


def _revoke(txn: Txn, record: StandingRecord) -> GenerationRecord:
    """The datanodes that stay share another key of reading: it knows the one of before."""
    holders.delete_node(txn, record.node_id)
    put_standing(txn, record)
    return end_generation(txn, record.since_ns)


def _seconds(time_ns: int) -> float | None:
    return time_ns / 1e9 if time_ns else None
