"""The transactions that take automatic snapshots, and that delete expired snapshots of any kind.

Periodic snapshots (`Kind.AUTO`) supersede one another. Before format 11, snapshots were also taken or pinned before
recursive deletes. Their pins keep them for a week.

Ages must survive a wrong clock. While any snapshot is ageing, the time is stored every hour. A much larger gap is a
jump or an outage, and is not counted towards the age of the snapshots that existed then.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.model import ROOT
from dfslib.namenode.history.schedules.retention import HOUR_NS, WEEK_NS, Pin, dated_name, is_kept
from dfslib.namenode.history.snapshots import rows, table
from dfslib.namenode.history.snapshots.table import Kind, Snapshot
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import ReadTxn, Txn

_JUMP_NS: Final = 2 * HOUR_NS
_GRACE_NS: Final = HOUR_NS
"""After a jump, named snapshots do not expire for this long, so that the clock can be corrected."""
_DELETED_MAX: Final = 50
"""Snapshots deleted per transaction. Each may read the whole table."""


class State(msgspec.Struct, frozen=True, array_like=True):
    """The record of automatic snapshots. `is_on` is None until an administrator has chosen."""

    is_on: bool | None = None
    pins: tuple[Pin, ...] = ()
    seen_ns: int = 0
    """When the clock was last stored, or 0 if no snapshot is ageing."""
    jumped_ns: int = 0
    uncounted_ns: dict[int, int] = {}
    """By generation: the sum of the clock's jumps since the snapshot was superseded."""


class Expiry(NamedTuple):
    """What `expire` changes: the new record, the snapshots to delete, and one to mark as superseded."""

    state: State
    expired: list[Snapshot]
    superseded: Snapshot | None


_decode: Final = msgspec.msgpack.Decoder(State).decode


def get_state(txn: ReadTxn) -> State:
    data = txn.get(keys.AUTOMATIC)
    return State() if data is None else _decode(data)


def is_on(txn: ReadTxn, default: bool) -> bool:
    chosen = get_state(txn).is_on
    return default if chosen is None else chosen


def switch(txn: Txn, on: bool) -> None:
    _put_state(txn, replace(get_state(txn), is_on=on))


def newest_periodic(snapshots: Sequence[Snapshot]) -> Snapshot | None:
    """Return the periodic snapshot that has not been superseded, if any."""
    return next((one for one in reversed(snapshots) if one.kind is Kind.AUTO and not one.superseded_ns), None)


def has_changed(txn: ReadTxn) -> bool:
    """Return whether a periodic snapshot would differ from the last one, or from an empty tree if there is none."""
    newest = newest_periodic(table.read_all(txn))
    return not records.is_empty(txn, ROOT) if newest is None else rows.exist_from(txn, newest.generation)


def take_periodic(txn: Txn, now_ns: int) -> Snapshot | None:
    """Take a periodic snapshot, unless nothing has changed or the table is full."""
    snapshots = table.read_all(txn)
    if not has_changed(txn) or len(snapshots) >= table.SNAPSHOTS_MAX:
        return None
    _put_state(txn, replace(_after_jump(get_state(txn), snapshots, now_ns), seen_ns=now_ns))
    if (previous := newest_periodic(snapshots)) is not None:
        table.put(txn, replace(previous, superseded_ns=now_ns))
    return _take(txn, Kind.AUTO, now_ns)


def plan_expiry(txn: ReadTxn, now_ns: int, default: bool) -> Expiry | None:
    """Return what `expire` would change, or None if nothing. `default` is as for `is_on`."""
    snapshots, old = table.read_all(txn), get_state(txn)
    state = _after_jump(old, snapshots, now_ns)
    existing = {one.generation for one in snapshots}
    pins = tuple(pin for pin in state.pins if pin.generation in existing and pin.time_ns > now_ns - WEEK_NS)
    pinned = {pin.generation for pin in pins}
    may_expire = not state.jumped_ns or not 0 <= now_ns - state.jumped_ns < _GRACE_NS

    def is_expired(one: Snapshot) -> bool:
        if not one.is_automatic:
            return may_expire and 0 < one.expires_ns <= now_ns and not table.is_locked(txn, one)
        own_now_ns = now_ns - state.uncounted_ns.get(one.generation, 0)
        is_needed = one.kind is Kind.AUTO and is_kept(one.created_ns, one.superseded_ns, own_now_ns)
        return not is_needed and one.generation not in pinned

    expired = [one for one in snapshots if is_expired(one)][:_DELETED_MAX]
    superseded = None if is_on(txn, default) else newest_periodic(snapshots)
    seen_ns = state.seen_ns
    if not (pins or superseded or any(one.superseded_ns or one.expires_ns for one in snapshots)):
        seen_ns = 0
    elif abs(now_ns - seen_ns) >= HOUR_NS:
        seen_ns = now_ns
    uncounted_ns = {generation: ns for generation, ns in state.uncounted_ns.items() if generation in existing}
    state = replace(state, pins=pins, seen_ns=seen_ns, uncounted_ns=uncounted_ns)
    return Expiry(state, expired, superseded) if state != old or expired or superseded else None


def expire(txn: Txn, now_ns: int, default: bool) -> list[Snapshot]:
    """Delete snapshots that are due, and return them. If automatic snapshots are off, the last one ages too."""
    if (plan := plan_expiry(txn, now_ns, default)) is None:
        return []
    _put_state(txn, plan.state)
    if plan.superseded is not None:
        table.put(txn, replace(plan.superseded, superseded_ns=now_ns))
    for one in plan.expired:
        table.remove(txn, one.generation)
    return plan.expired


def _after_jump(state: State, snapshots: Sequence[Snapshot], now_ns: int) -> State:
    """Return the record adjusted for a jump of the clock, if there was one."""
    jump_ns = now_ns - state.seen_ns
    if not state.seen_ns or abs(jump_ns) <= _JUMP_NS:
        return state
    ageing = (one.generation for one in snapshots if one.superseded_ns)
    return replace(
        state,
        pins=tuple(pin._replace(time_ns=pin.time_ns + jump_ns) for pin in state.pins),
        seen_ns=now_ns,
        jumped_ns=now_ns,
        uncounted_ns={generation: state.uncounted_ns.get(generation, 0) + jump_ns for generation in ageing},
    )


def _take(txn: Txn, kind: Kind, now_ns: int) -> Snapshot:
    name = dated_name("auto", now_ns)
    if any(table.find_labelled(txn, name)):
        name += b"-%d" % (table.get_head(txn).generation + 1)
    return table.take(txn, records.get_directory(txn, ROOT), name, kind, now_ns)


def _put_state(txn: Txn, state: State) -> None:
    txn.put(keys.AUTOMATIC, records.encode(state))
