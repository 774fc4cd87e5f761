"""`dfs watch`: changes as they are made."""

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

_LOOK_EVERY_S: Final = 0.5
_WAITING_MAX: Final = 1000
"""Events that the output has not taken yet. The others wait at the namenode."""


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "path", metavar="PATH", type=remote_path, nargs="?", default="/", help="with all that is below it (default: /)"
    )
    parser.add_argument("--after", metavar="POSITION", help="go on behind this position, as --json shows them")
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
                event = found.get(timeout=_LOOK_EVERY_S)
            except queue.Empty:
                invocation.pause(0)
                continue
            if isinstance(event, Exception):
                raise event
            invocation.line(json.dumps(_as_json(event)) if args.json else _text(invocation, event))


def _read(watch: Watch, found: queue.Queue[Event | Exception]) -> None:
    """In a thread, so that the command hears when nobody reads its output any more."""
    try:
        for event in watch:
            found.put(event)
    except Exception as error:  # noqa: BLE001 - the command's
        found.put(error)


def _as_json(event: Event) -> dict[str, Any]:
    fields = event.as_json()
    return {"event": fields.pop("kind"), **{name: value for name, value in fields.items() if value not in (None, "")}}


def _text(invocation: Invocation, event: Event) -> str:
    if event.kind == "reset":
        return f"reset      {invocation.name(event.path)}: look at all of it again, {event.reason}"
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
