"""`dfs top`: live traffic by token and by mount."""

from __future__ import annotations

import argparse
import json
import math
import shutil
from typing import Final, NamedTuple

from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.sizes import human
from dfslib.cli.tables import align
from dfslib.client.results import Traffic

_CLEAR: Final = "\033[H\033[J"
_HEADER: Final = ("KIND", "CLIENT", "TOKEN", "REQ/S", "READ/S", "WRITE/S", "REQUESTS", "READ", "WRITTEN")
_INTERVAL_MAX_S: Final = 3600


class Row(NamedTuple):
    """One row of `dfs top`: the request and byte rates and totals of a token or mount. `--json` prints these fields."""

    kind: str
    id: str
    name: str
    token: str
    requests_per_s: float
    read_bytes_per_s: float
    written_bytes_per_s: float
    requests: int
    read_bytes: int
    written_bytes: int


def rows_between(before: Traffic, now: Traffic) -> list[Row]:
    """Return each client's rates between two samples, the busiest first. Counters may have restarted in between."""
    if now.uptime_s <= before.uptime_s:
        before = Traffic(0.0, (), ())
    seconds = max(now.uptime_s - before.uptime_s, 0.001)
    rows = []
    for kind, old, new in (("token", before.tokens, now.tokens), ("mount", before.mounts, now.mounts)):
        earlier = {one.id: (one.requests, one.read_bytes, one.written_bytes) for one in old}
        for one in new:
            totals = one.requests, one.read_bytes, one.written_bytes
            requests, read, written = (
                round((total - was if total >= was else total) / seconds, 1)
                for total, was in zip(totals, earlier.get(one.id, (0, 0, 0)), strict=True)
            )
            rows.append(Row(kind, one.id, one.name, one.token or one.id, requests, read, written, *totals))
    return sorted(rows, key=lambda row: (-row.read_bytes_per_s - row.written_bytes_per_s, -row.requests_per_s))


def _table(rows: list[Row]) -> list[str]:
    cells = [
        (
            row.kind, row.name or row.id, row.token, f"{row.requests_per_s:.1f}", human(round(row.read_bytes_per_s)),
            human(round(row.written_bytes_per_s)), str(row.requests), human(row.read_bytes), human(row.written_bytes),
        )
        for row in rows
    ]  # fmt: skip
    return align([_HEADER, *cells], "lllrrrrrr")


def _interval(text: str) -> float:
    try:
        seconds = float(text.strip().removesuffix("s"))
    except ValueError:
        seconds = math.nan
    if not 1 <= seconds <= _INTERVAL_MAX_S:  # datanodes report once a second
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of seconds from 1 to {_INTERVAL_MAX_S}")
    return seconds


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--once", action="store_true", help="measure one interval, print it and exit")
    parser.add_argument(
        "-d", "--interval", metavar="SECONDS", type=_interval, default=3.0, help="time between samples (default: 3)"
    )
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    is_live = invocation.on_terminal and not (args.once or args.json)
    before = invocation.namenode.traffic()
    if is_live:
        _draw(invocation, rows_between(before, Traffic(before.uptime_s + 1, before.tokens, before.mounts)))
    while True:
        invocation.pause(args.interval)
        now = invocation.namenode.traffic()
        before, rows = now, rows_between(before, now)
        if is_live:
            _draw(invocation, rows)
            continue
        invocation.lines([json.dumps({"clients": [row._asdict() for row in rows]})] if args.json else _table(rows))
        return


def _draw(invocation: Invocation, rows: list[Row]) -> None:
    invocation.line(_CLEAR + "\n".join(_table(rows[: max(1, shutil.get_terminal_size().lines - 2)])))
    invocation.flush()


COMMAND = Command(
    examples="""\
  dfs top
  dfs top --once -d 10
  dfs top --json | jq '.clients[0]'

On a terminal the table is redrawn until Ctrl-C. In a pipe, or with --once or --json, one interval is printed.
Totals count from the namenode's start. A token's row includes its mounts. This needs a token for the whole tree.""",
    configure=_configure,
    run=_run,
)
