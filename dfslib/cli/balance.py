"""The `dfs balance` command: show the progress of disk rebalancing."""

from __future__ import annotations

import argparse
import math
from typing import TYPE_CHECKING, Final

from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.sizes import human, percent
from dfslib.cli.tables import align

if TYPE_CHECKING:
    from dfslib.client.results import Balance

_POLL_S: Final = 1.0
_UNDER_WAY: Final = ("moving", "waiting")


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-n", "--dry-run", action="store_true", help="show the plan and exit without waiting")
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    balance = invocation.namenode.balance()
    shown = ""
    if not args.json:
        invocation.lines((*table(balance), shown := summary(balance)))
    while not args.dry_run and balance.state in _UNDER_WAY:
        invocation.flush()
        invocation.pause(_POLL_S)
        balance = invocation.namenode.balance()
        if not args.json and summary(balance) != shown:
            invocation.line(shown := summary(balance))
    if args.json:
        invocation.json(balance.as_json())
    if not args.dry_run and balance.state != "balanced":
        raise SystemExit(1)


def table(balance: Balance) -> list[str]:
    """Return one line for each disk, with its usage now and after the planned moves."""
    rows = [["DATANODES", "DOMAIN", "SIZE", "USED", "USE%", "CHANGE", "AFTER"]]
    for disk in balance.disks:
        change = f"{'+' if disk.change > 0 else '-'}{human(abs(disk.change))}" if disk.change else "0"
        now, after = (percent(used, disk.size - used) for used in (disk.used, disk.used + disk.change))
        nodes = ",".join(node[:8] for node in disk.nodes)
        rows.append([nodes, disk.domain, human(disk.size), human(disk.used), now, change, after])
    return list(align(rows, "llrrrrr")) if balance.disks else []


def summary(balance: Balance) -> str:
    """Describe the state of rebalancing in one line."""
    if balance.state == "balanced":
        return "balanced: all disks are within 10 points of each other" if balance.disks else "no datanode is alive"
    if balance.state == "limited":
        return f"not balanced: {balance.reason}"
    if balance.reason and not balance.to_move:
        return f"{balance.state}: {balance.reason}"
    if balance.reason:
        return f"{balance.state}: {human(balance.to_move)} to move, but {balance.reason}"
    minutes = max(1, math.ceil(balance.to_move / max(1, balance.rate) / 60))
    return f"moving: {human(balance.to_move)} left, about {minutes} min"


COMMAND = Command(
    examples="""\
  dfs balance --dry-run
  dfs balance

The cluster rebalances by itself; this command only watches, and Ctrl-C does not stop the moves. It exits with 0 when
the disks are balanced, and with 1 if they cannot be or DFS_BALANCE_RATE is off. USE% is the used share of the space
that is available to DFS.""",
    configure=_configure,
    run=_run,
)
