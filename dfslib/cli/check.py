"""The `dfs check` command: verify the checksums of every replica of files."""

from __future__ import annotations

import argparse
import functools
import threading
from typing import TYPE_CHECKING, Any

from dfslib.cli.arguments import whole_number
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import expand_for_read, remote_path
from dfslib.cli.progress_bar import progress_bar
from dfslib.cli.sizes import counted, human
from dfslib.client.parallel import Tally, run_all
from dfslib.client.transfers import JOBS

if TYPE_CHECKING:
    from dfslib.client.checking import Copies
    from dfslib.client.results import FileInfo


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+", help="file or directory tree")
    parser.add_argument(
        "-j", "--jobs", metavar="N", type=whole_number(1, 256), default=JOBS, help=f"parallel files (default: {JOBS})"
    )
    add_json(parser)


class _Check:
    def __init__(self, invocation: Invocation, tally: Tally) -> None:
        self._invocation = invocation
        self._checker = invocation.namenode.checker()
        self._tally = tally
        self._lock = threading.Lock()
        self.files: list[tuple[str, Copies]] = []

    def run(self, path: str, info: FileInfo) -> None:
        with self._invocation.reporting():
            found = self._checker.check(path, info)
            with self._lock:
                self.files.append((path, found))
        self._tally.add(info.size, path)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    found: dict[str, FileInfo] = {}
    for path in expand_for_read(invocation, args.paths, whole=True):
        with invocation.reporting():
            found |= {one.path: one.info for one in invocation.walker().walk(path) if one.info.is_file}
    with progress_bar(invocation, "check") as progress:
        tally = Tally(progress)
        tally.expect(sum(info.size for info in found.values()))
        check = _Check(invocation, tally)
        run_all((functools.partial(check.run, path, info) for path, info in found.items()), args.jobs, tally)
    _print_results(invocation, sorted(check.files, key=lambda file: file[0]), as_json=args.json)


def _print_results(invocation: Invocation, files: list[tuple[str, Copies]], *, as_json: bool) -> None:
    bad = [(path, copies) for path, copies in files if copies.problems]
    invocation.failed = invocation.failed or bool(bad)
    if as_json:
        invocation.json([{"path": path, **_as_json(copies)} for path, copies in files])
        return
    for path, copies in bad:
        for problem in copies.problems:
            invocation.line(f"{invocation.name(path)}: {problem}")
    count = counted(len(files), "file")
    verdict = f"{len(bad)} with problems" if bad else "all replicas are intact"
    invocation.line(f"{count}, {human(sum(copies.bytes for _, copies in files))}B read: {verdict}")


def _as_json(copies: Copies) -> dict[str, Any]:
    return {"blocks": copies.blocks, "copies": copies.copies, "problems": list(copies.problems)}


COMMAND = Command(
    examples="""\
  dfs check /notes.txt
  dfs check '/archive/2024-*'

Each datanode reads its replicas and verifies their checksums. A damaged replica is replaced from a good one. This
machine must be able to reach the datanodes. In contrast, dfs fsck counts the replicas of all blocks but reads none.""",
    configure=_configure,
    run=_run,
)
