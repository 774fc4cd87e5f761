"""The arguments of `dfs mount`, also where the word mount is left out. Reads nothing of what mounts."""

from __future__ import annotations

import argparse
import os
import re
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dfslib.cli.arguments import local_path, whole_number

if TYPE_CHECKING:
    from dfslib.cli.export import Folder

_SOURCE: Final = re.compile(r"https?://.+|((\[[^]/]+\]|[^][:/\s,]+):\d+,?)+(?<!,)(/.*)?", re.ASCII)


def _export(text: str) -> Folder:
    from dfslib.cli.export import folder_of  # who exports nothing does without

    return folder_of(text)


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-f", "--foreground", action="store_true", help="stay, and log to standard error")
    parser.add_argument(
        "-o",
        dest="options",
        metavar="OPTION,...",
        action="append",
        default=[],
        help="ro: nothing can be written; with ro, passthrough: the kernel reads files of this host's datanode, "
        "and nobody may change them; noexec, noatime, sync and what else mount(8) has for every file system; "
        "allow_other: for all users (the default for root); uid=N, gid=N: to whom files are shown to belong; "
        "cache=MiB: memory (default: 256); names=N: so many are remembered (default: 200000); "
        "meta=sync: what makes, removes and renames files returns when that is on disk, and not as soon as nobody else "
        "can tell that it is not; "
        "timeout=SECONDS: how long a program waits for a cluster that is away "
        "(default: 30); token_file=FILE: holds the token that the namenode is shown (default: DFS_TOKEN, or the file "
        "that DFS_TOKEN_FILE names); tls_ca=FILE: the namenode speaks HTTPS, and the file holds its CA's certificate "
        "(default: DFS_TLS_CA)",
    )
    parser.add_argument(
        "--export",
        metavar="FOLDER=/path",
        type=_export,
        action="append",
        default=[],
        help="also have everybody see this folder of this machine, at that path of the tree, as `dfs export` does; "
        "with :rw behind the path others may change it",
    )
    parser.add_argument("--mkfs", action="store_true", help="first remove everything in the tree; asks before")
    parser.add_argument("--yes", action="store_true", help="do not ask")
    parser.add_argument("--log", metavar="FILE", type=local_path, help="log there (default: syslog, if there is one)")
    parser.add_argument("--data-dir", type=local_path, help=argparse.SUPPRESS)
    parser.add_argument("--source", default="", help=argparse.SUPPRESS)
    parser.add_argument("--subdir", default="/", help=argparse.SUPPRESS)
    parser.add_argument(
        "--binding",
        choices=("linux", "fusepy", "mfusepy"),
        default="",
        help="how to talk to the kernel: linux uses /dev/fuse directly (the default on Linux); fusepy uses libfuse 2 "
        "(the default elsewhere); mfusepy also supports libfuse 3",
    )


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("mountpoint", metavar="MOUNT", type=local_path, help="a directory")
    parser.add_argument(
        "host",
        metavar="HOST",
        nargs="?",
        help="the namenode's name, address or URL, or those of a group: a:8180,b:8180; or --url",
    )
    parser.add_argument("port", metavar="PORT", nargs="?", type=whole_number(1, 65535))
    add_options(parser)


def is_place(word: str) -> bool:
    """Whether `word` at the beginning of a command line is where to mount, so that `mount` need not be said."""
    if "/" in word:
        return True
    try:
        return stat.S_ISDIR(Path(word).stat().st_mode)
    except FileNotFoundError:
        return False
    except OSError:  # a mount whose process is gone
        from dfslib.mount.mounted import is_mounted  # reads much, for this alone

        return is_mounted(Path(word))


def is_source_and_place(arguments: Sequence[str]) -> bool:
    """Whether a command line begins as mount.fuse(8) has it for `mount -t fuse 'dfs.py#HOST:PORT' DIR`: with a source,
    which names its port or is a URL, and a directory. Where the source is a local file, it is none."""
    if len(arguments) < 2 or not _SOURCE.fullmatch(arguments[0]):
        return False
    return not os.path.lexists(arguments[0]) and Path(arguments[1]).is_dir()
