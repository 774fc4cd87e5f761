"""`dfs watch`: print changes as they happen."""

from __future__ import annotations

import argparse
import json
import queue
import threading
from typing import TYPE_CHECKING, Any, Final

from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import remote_path

if TYPE_CHECKING:
    from dfslib.client.watching import Event, Watch

_POLL_S: Final = 0.5
_WAITING_MAX: Final = 1000
"""Limit on events queued for output. Further events wait at the namenode."""


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "path",
        metavar="PATH",
        type=remote_path,
        nargs="?",
        default="/",
        help="directory to watch recursively (default: /)",
    )
    parser.add_argument("--after", metavar="POSITION", help="resume after this position from --json output")
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    with invocation.namenode.watch(args.path, args.after) as watch:
        if args.json:
            invocation.line(json.dumps({"event": "position", "position": watch.position}))
        found: queue.Queue[Event | Exception] = queue.Queue(_WAITING_MAX)
        threading.Thread(target=_read, args=(watch, found), daemon=True).start()
        while True:
            if found.empty():
                invocation.flush()
            try:
                event = found.get(timeout=_POLL_S)
            except queue.Empty:
                invocation.pause(0)
                continue
            if isinstance(event, Exception):
                raise event
            invocation.line(json.dumps(_as_json(event)) if args.json else _text(invocation, event))


def _read(watch: Watch, found: queue.Queue[Event | Exception]) -> None:
    """Queue events from a separate thread, so that the main thread can notice a closed output pipe."""
    try:
        for event in watch:
            found.put(event)
    except Exception as error:  # noqa: BLE001 - re-raised by the main thread
        found.put(error)


def _as_json(event: Event) -> dict[str, Any]:
    fields = event.as_json()
    return {"event": fields.pop("kind"), **{name: value for name, value in fields.items() if value not in (None, "")}}


def _text(invocation: Invocation, event: Event) -> str:
    if event.kind == "reset":
        return f"reset      {invocation.name(event.path)}: rescan this directory; {event.reason}"
    path = invocation.name(event.path)
    return f"{event.kind:10} {path if event.old_path is None else f'{invocation.name(event.old_path)} -> {path}'}"


COMMAND = Command(
    examples="""\
  dfs watch
  dfs watch /incoming
  dfs watch --json /incoming | jq -r 'select(.event == "created").path'""",
    configure=_configure,
    run=_run,
)
