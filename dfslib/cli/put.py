"""`dfs put`."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from dfslib.cli.arguments import local_name
from dfslib.cli.command import Command
from dfslib.cli.destinations import local_source_is_directory, places, remote_is_directory
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import remote_path
from dfslib.cli.quoting import quote
from dfslib.cli.transferring import Transfer, add_archive_argument, add_transfer_arguments, counting, transferring
from dfslib.client.owners import own_user
from dfslib.client.parallel import Tally

if TYPE_CHECKING:
    from dfslib.client.bodies import Data


def add_tree_arguments(parser: argparse.ArgumentParser) -> None:
    """What `put` and `get` share."""
    parser.add_argument("-r", "--recursive", action="store_true", help="directories with all that is in them")
    parser.add_argument(
        "-f", "--force", action="store_true", help="with -r: also what has the same size and time already"
    )
    add_archive_argument(parser)
    add_transfer_arguments(parser)


def tell_left_out(invocation: Invocation, transfer: Transfer) -> None:
    """Of a transfer with -r. The summary has the number alone."""
    if transfer.skipped and not transfer.as_json:
        files = "1 file" if transfer.skipped == 1 else f"{transfer.skipped} files"
        invocation.line(f"skipped {files} of the same size and time; -f transfers them too")


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "sources", metavar="SRC", type=local_name, nargs="*", help="local file or directory; - is standard input"
    )
    parser.add_argument("--text", help="put this text, exactly, in the place of files")
    parser.add_argument(
        "destination", metavar="DST", type=remote_path, help="existing directory, or the new name of a single source"
    )
    add_tree_arguments(parser)
    parser.add_argument(
        "-p", "--preserve", action="store_true", help="modes as they are also without -r, and for root the owners"
    )


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    args.recursive |= args.archive
    if args.text is not None or not args.sources:
        _put_text(args, invocation)
        return
    if "-" in args.sources and len(args.sources) > 1:
        invocation.complain("- is standard input, which is put alone; a file of this name is ./-")
        raise SystemExit(2)
    if args.sources == ["-"]:
        put_data(args, invocation, args.destination, sys.stdin.buffer)
        return
    pairs = upload_pairs(invocation, args.sources, args.destination, recursive=args.recursive)
    with transferring(invocation, "put", args) as transfer:
        options = transfer.options._replace(
            recursive=args.recursive,
            skip_equal=args.recursive and not args.force,
            keep_modes=args.recursive or args.preserve,
            keep_owners=args.preserve,
        )
        transfer.add(invocation.namenode.upload(pairs, options))
    tell_left_out(invocation, transfer)


def _put_text(args: argparse.Namespace, invocation: Invocation) -> None:
    if args.text is None:
        invocation.complain(f"what is to be put, and where? As in: dfs put {quote(args.destination)} /")
        raise SystemExit(2)
    if args.sources:
        invocation.complain("--text is put in the place of files: give only the name that it is to have")
        raise SystemExit(2)
    put_data(args, invocation, args.destination, os.fsencode(args.text))


def put_data(args: argparse.Namespace, invocation: Invocation, destination: str, data: Data) -> None:
    """Bytes, or what comes out of a pipe, to exactly `destination`."""
    with counting(invocation, args) as transfer:
        try:
            uid, gid = own_user()
            made = invocation.namenode.tee(destination, data, uid=uid, gid=gid, moved=Tally(None, args.bwlimit).pace)
            transfer.count(destination, made.size)
        except OSError as error:
            transfer.fail(error)


def upload_pairs(
    invocation: Invocation, sources: Sequence[str], destination: str, *, recursive: bool
) -> list[tuple[str, bytes]]:
    """Each local source with its exact place in DFS. Raises OSError."""
    is_directory = local_source_is_directory if recursive else None
    pairs = places(sources, destination, remote_is_directory(invocation), source_is_directory=is_directory)
    return [(source, os.fsencode(place)) for source, place in pairs]


COMMAND = Command(
    examples="""\
  dfs put notes.txt /                     to /notes.txt
  dfs put notes.txt /todo.txt             under another name
  dfs put -r src docs /projects           two trees into a directory
  dfs put -a /home /backup                with owners, hard links and extended attributes
  tar c src | dfs put - /src.tar          from a pipe
  dfs put --text "my value" /mykey        a few words

Times are kept, symbolic links stay links. What is put belongs to who puts it. With -r or -p modes are kept; without,
a file gets its permissions less the umask, as with cp. With -r what is there already with the same size and time is
skipped, and counted: an upload that was interrupted goes on where it was. A symbolic link inside a tree that is
there is not followed: a file takes its place, and a directory is refused. dfs upload is another word for it.

Large files and pipes are sent in parts; after a failure only the unfinished parts are sent again.""",
    configure=_configure,
    run=_run,
)
