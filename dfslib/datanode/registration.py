"""A datanode's membership: join the namenode, report the stored blocks, then send heartbeats until cancelled.

    disconnected --join--> joined --report--> registered --heartbeat, heartbeat, ...
        ^                                         | UnknownNode: join again
        +-------- no response: back off and join again
    any --Fenced: another process has this node ID--> the process exits
    any --the volume was emptied or unmounted--> the process exits

Blocks are served in every state. This module also carries out the deletion orders in the namenode's responses.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Final, TypeVar

from dfslib.datanode.location import Location
from dfslib.datanode.replication import NO_OUTCOMES, Outcomes, Replication
from dfslib.datanode.services import Services
from dfslib.datanode.store.listing import Listing
from dfslib.errors import DfsError, Fenced, ForeignVolume, NotOpen, UnknownNode, VersionMismatch
from dfslib.model import BlockId
from dfslib.peer.enrolment import incarnation
from dfslib.peer.enrolment.volume import Volume
from dfslib.runtime.backoff import Backoff
from dfslib.runtime.logs import event
from dfslib.runtime.own_address import Addresses
from dfslib.runtime.ports import Ports
from dfslib.runtime.tasks import HeldRequest
from dfslib.version import PROTOCOL_VERSION, VERSION
from dfslib.wire.messages import CopyOrder, HeartbeatRequest, JoinRequest, ReportRequest

log = logging.getLogger("dfs.registration")

T = TypeVar("T")

REPORT_PAGE: Final = 5000
"""Blocks per report page: 50 KB to send, and a transaction of milliseconds for the namenode."""
_BACKOFF_S: Final = (0.1, 0.5)
"""Kept short: a restarted namenode serves nothing until half of its datanodes have joined, and two small requests per
second do no harm.
"""
_LATE_S: Final = 30.0
"""After waiting this long for the namenode, log a warning. Shorter waits are normal at startup and restarts."""
_STALLED_S: Final = 5.0
"""Longer than a restarted namenode waits when all its datanodes are running."""
_DELETE_S: Final = 1.0
_LOSSES_MAX: Final = 1000
"""Above this many losses, a full block report replaces listing them in a heartbeat."""
_REDIRECT_GRACE_S: Final = 1.0
"""Grace period for clients that were redirected here just before the namenode learned of the stop."""
_BEAT_MIN_S: Final = 0.1
"""Minimum heartbeat interval, in case the namenode does not hold heartbeats for the usual second."""


class Registration:
    """Keeps the datanode registered while `run` runs. After cancelling `run`, call `leave` to deregister."""

    def __init__(
        self,
        services: Services,
        volume: Volume,
        replication: Replication,
        addresses: Addresses,
        location: Location,
        ports: Ports,
    ) -> None:
        self._monotonic = ports.clock.monotonic_s
        self._services = services
        self._namenode = services.namenode
        self._store = services.store
        self._losses = services.losses
        self._downloads = services.downloads
        self._volume = volume
        self._replication = replication
        self._addresses = addresses
        self._location = location
        self._incarnation = incarnation.NONE
        self._backoff = Backoff(*_BACKOFF_S, ports.chance.random)
        self._heartbeat_succeeded = False
        """A heartbeat was answered since the last failure."""
        self._logged_waits: dict[str, tuple[str, bool]] = {}
        """The last logged wait for each namenode URL: its reason, and whether it had exceeded _LATE_S."""
        self._waits_since_s: float | None = None
        self._stalled_since_s: float | None = None
        self._held = HeldRequest()
        self._to_delete: list[int] = []
        """Pending deletion orders. A block report discards them, because it declares these blocks present."""
        self.registered = False
        """True from the first complete block report on, even while the namenode is unreachable."""
        self.ready = False
        """Whether a rolling update may proceed to the next datanode: the cluster is fully replicated with this one, or
        cannot be without the update. It stays true, so that another datanode's problem does not get this one killed.
        """

    async def run(self) -> None:
        """Stay registered until cancelled.

        Raises ForeignVolume if the volume is gone or belongs to another cluster, and Fenced if another process has
        taken over this node ID.
        """
        self._incarnation = await self._in_thread(self._volume.incarnation, self._location.filesystem)
        while True:
            try:
                await self._join()
                await self._report()
                self._connected()
                while True:
                    await self._beat()
                    self._heartbeat_succeeded = True
            except ForeignVolume:
                await self._announce_leaving()  # else its replicas would count until DFS_SUSPECT_AFTER
                self.registered = False
                raise
            except Fenced:
                self.registered = False
                raise
            except UnknownNode:
                log.info(event("the namenode does not know this datanode", action="joining again"))
                await self._wait("unknown")
            except DfsError as error:
                self._note_stall(isinstance(error, NotOpen | VersionMismatch))
                await self._wait(str(error))

    async def leave(self) -> None:
        """Notify the namenode that this datanode is stopping, then wait briefly for clients already redirected here."""
        if await self._announce_leaving():
            await asyncio.sleep(_REDIRECT_GRACE_S)

    async def _announce_leaving(self) -> bool:
        """Send a final heartbeat that announces the shutdown. Return whether the namenode received it."""
        if not self.registered:
            return False
        try:
            await self._namenode.heartbeat(self._heartbeat(leaving=True))
        except DfsError as error:
            log.info(event("cannot notify the namenode of this stop", reason=error))
            return False
        finally:
            await self._held.close()
        return True

    async def _join(self) -> None:
        self._volume.require_present()
        usage = self._store.usage()
        answer = await self._namenode.join(
            JoinRequest(
                node_id=self._volume.node_id,
                cluster_id=self._volume.cluster_id,
                protocol=PROTOCOL_VERSION,
                port=self._addresses.port,
                url=await self._addresses.url_towards(self._namenode.url),
                public_url=self._addresses.public_url,
                capacity=usage.capacity,
                used=usage.used,
                free=usage.free,
                blocks=usage.blocks,
                epoch=self._volume.epoch,
                version=VERSION,
                position=self._position(),
                incarnation=self._incarnation.name,
                starts=self._incarnation.starts,
                ancestors=self._incarnation.ancestors,
                ended=self._incarnation.ended,
                domain=self._location.domain,
                filesystem=self._location.filesystem,
            )
        )
        await self._in_thread(self._volume.bind, answer.cluster_id, answer.epoch)
        log.info(
            event("joined", namenode=self._namenode.url, cluster=answer.cluster_id, url=answer.url, blocks=usage.blocks)
        )

    async def _report(self) -> None:
        self._losses.needs_full_report = False
        self._to_delete.clear()  # the report lists them, so the namenode repeats the orders that still apply
        # The listing reflects earlier losses. It may include blocks that are lost later, so those stay unreported.
        losses = self._losses.unreported()
        listing = await self._in_thread(self._store.start_listing)
        try:
            await self._report_pages(listing)
        finally:
            self._store.end_listing(listing)
        if len(losses) > _LOSSES_MAX:  # otherwise a heartbeat lists them, as a report does not cover in-flight blocks
            self._losses.acknowledge(losses)

    async def _report_pages(self, listing: Listing) -> None:
        after, last = 0, False
        while not last:
            blocks, last = listing.page(after, REPORT_PAGE)
            answer = await self._namenode.report(
                ReportRequest(self._volume.node_id, after, blocks, last, self._incarnation.name)
            )
            after = blocks[-1] if blocks else after
            await self._delete(answer.delete)

    async def _beat(self) -> None:
        self._volume.require_present()
        loop = asyncio.get_running_loop()
        began = loop.time()
        outcomes, losses = self._replication.outcomes(), self._losses.unreported()
        if len(losses) > _LOSSES_MAX:
            await self._report()
            losses = self._losses.unreported()
        answer = await self._held.answer(self._namenode.heartbeat(self._heartbeat(outcomes, losses)))
        self.ready = self.ready or answer.whole
        self._replication.acknowledge(outcomes)
        self._losses.acknowledge(losses)
        self._order_copies(answer.copy)
        await self._delete(answer.delete)
        if self._losses.needs_full_report or answer.report:
            await self._report()
        if not answer.delete and not answer.copy and not self._to_delete:
            await asyncio.sleep(max(0.0, _BEAT_MIN_S - (loop.time() - began)))

    def _order_copies(self, orders: Sequence[CopyOrder]) -> None:
        """Queue replication orders, and cancel older pending deletions of the same blocks."""
        wanted = {order.block for order in orders}
        self._to_delete = [block for block in self._to_delete if block not in wanted]
        self._replication.order(orders)

    def _heartbeat(
        self, outcomes: Outcomes = NO_OUTCOMES, losses: Iterable[BlockId] = (), *, leaving: bool = False
    ) -> HeartbeatRequest:
        usage = self._store.usage()
        stored, sent = self._services.metrics.traffic()
        return HeartbeatRequest(
            node_id=self._volume.node_id,
            capacity=usage.capacity,
            used=usage.used,
            free=usage.free,
            blocks=usage.blocks,
            leaving=leaving,
            # Check presence now: a new replica may have been lost again, and a lost one repaired. The namenode expects
            # each of its orders in either `copied` or `failed`.
            copied=sorted(block for block in outcomes.copied if block in self._store),
            failed=sorted(outcomes.failed.keys() | {block for block in outcomes.copied if block not in self._store}),
            bad=sorted(block for block in losses if block not in self._store),
            ready=self.ready,
            position=self._position(),
            incarnation=self._incarnation.name,
            stored_bytes=stored,
            sent_bytes=sent,
            downloading=self._downloads.needed_blocks(),
            downloaded=self._downloads.take_counts(),
        )

    def _position(self) -> str:
        """Return the id of the newest metadata commit that is stored on the volume, or "" if it is not known."""
        archived = self._services.metadata.position
        return max(archived.value, self._services.log.position) if archived.is_known else ""

    async def _delete(self, blocks: list[int]) -> None:
        self._to_delete.extend(blocks)
        if self._to_delete:
            count = await self._in_thread(self._delete_some)
            log.info(event("blocks deleted", count=count, left=len(self._to_delete)))

    def _delete_some(self) -> int:
        """Delete blocks that the namenode has ordered deleted, and return how many.

        Stop after _DELETE_S seconds, so that a slow disk does not delay the next heartbeat.
        """
        count = 0
        deadline = self._monotonic() + _DELETE_S
        while self._to_delete and self._monotonic() < deadline:
            count += self._store.delete(BlockId(self._to_delete.pop()))
        return count

    def _note_stall(self, is_stalled: bool) -> None:
        """Report this datanode as ready once joining has stalled for _STALLED_S, so that a rolling update can go on.

        Joining stalls while the namenode waits for other datanodes or speaks another protocol version. The orchestrator
        may update those only after this datanode is ready.
        """
        now_s = self._monotonic()
        if not is_stalled:
            self._stalled_since_s = None
        elif self._stalled_since_s is None:
            self._stalled_since_s = now_s
        elif now_s - self._stalled_since_s >= _STALLED_S:
            self.ready = True

    def _connected(self) -> None:
        self._stalled_since_s = None
        self._backoff.reset()
        self._logged_waits.clear()
        self._waits_since_s = None
        if not self.registered:
            self.registered = True
            self._services.metrics.registered.set(1)

    async def _wait(self, reason: str) -> None:
        now = self._monotonic()
        self._waits_since_s = self._waits_since_s or now
        late = now - self._waits_since_s >= _LATE_S
        url = self._namenode.url  # several namenodes are tried in turn
        if self._logged_waits.get(url) != (reason, late):
            self._logged_waits[url] = (reason, late)
            line = event("waiting for the namenode", namenode=url, reason=reason)
            log.log(logging.WARNING if late else logging.INFO, line)
        if self._heartbeat_succeeded:  # retry at once: a new leader's writes may be waiting for this datanode
            self._heartbeat_succeeded = False
            return
        await asyncio.sleep(self._backoff.next_s())

    async def _in_thread(self, function: Callable[..., T], *arguments: object) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._services.pool, function, *arguments)
