"""The retention policy for a datanode's archive files, applied once it has the whole newest chain. No I/O.

It keeps that chain, the best chain that starts from another checkpoint, and some older checkpoints. For each of the
ages of an hour, a day and a week, it keeps the newest checkpoint of at least that age, and the oldest younger one,
which will replace it. So whenever possible a checkpoint between one and two times each age exists, and there are at
most eight checkpoints in all.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from itertools import accumulate
from typing import Final

from dfslib.namenode.replication.archive.chains import Chain, best_chain
from dfslib.namenode.store.checkpoint_format import FileName

HOUR_NS: Final = 3600 * 10**9
AGES_NS: Final = (HOUR_NS, 24 * HOUR_NS, 7 * 24 * HOUR_NS)


def to_keep(held: Collection[FileName], chain: Chain, times_ns: Mapping[FileName, int], now_ns: int) -> set[FileName]:
    """Return which of the `held` files to keep. `chain` is the newest, and `times_ns` says when checkpoints were made.

    Checkpoints of unknown age are kept. So are files that reach beyond `chain`, which another namenode has written.
    """
    before = best_chain(set(held) - {chain.checkpoint})
    kept = {*chain.files, *(before.files if before is not None else ())}
    kept |= {name for name in held if (name.epoch, name.last) > chain.reach}
    checkpoints = sorted((name for name in held if name.is_checkpoint), key=lambda name: (name.epoch, name.last))
    kept |= {name for name in checkpoints if name not in times_ns}
    known = [name for name in checkpoints if name in times_ns]
    steady = _steady([times_ns[name] for name in known], now_ns)
    for age_ns in AGES_NS:
        older = [name for name, time_ns in zip(known, steady, strict=True) if now_ns - time_ns >= age_ns]
        kept |= set(known[len(older) : len(older) + 1]) | set(older[-1:])
    return kept


def _steady(times_ns: Sequence[int], now_ns: int) -> list[int]:
    """Correct checkpoint times for clock jumps: a time in the future or out of order becomes the previous one."""
    return list(accumulate((time_ns if time_ns <= now_ns else 0 for time_ns in times_ns), max))
