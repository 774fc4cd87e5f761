"""All commands of `dfs`, with a line about each. Their files are read when they are needed: a help text needs one."""

from __future__ import annotations

import argparse
import errno
from importlib import import_module
from typing import TYPE_CHECKING, Final, NamedTuple

from dfslib.cli.command import Command

if TYPE_CHECKING:
    from dfslib.cli.invocation import Invocation

_PACKAGES: Final = {"server": ("crc32c", "lmdb", "prometheus_client"), "mount": ("crc32c",), "ca": ("cryptography",)}
"""By extra, what a client has no use for: pyproject.toml has them all."""


def require_extra(name: str, extra: str) -> None:
    """Raises OSError where packages are missing that the command needs."""
    packages = _PACKAGES.get(extra, ())
    if not packages:
        return
    from importlib.util import find_spec  # reads much, and most commands need no extra

    if any(find_spec(package) is None for package in packages):
        text = f"{name} needs more than the client: pip install 'dfs[{extra}]'"
        raise OSError(errno.ENOPKG, text)


class Listed(NamedTuple):
    """A command in the list. `module`: its file in this folder, where that has another name. `extra`: with which DFS
    has to be installed for it."""

    name: str
    summary: str
    module: str = ""
    extra: str = ""

    def load(self) -> Command:
        """Import the command. Its help works without its extra; running it then raises OSError."""
        command = import_module(f"dfslib.cli.{self.module or self.name}").COMMAND
        assert isinstance(command, Command)

        def run(args: argparse.Namespace, invocation: Invocation) -> None:
            require_extra(self.name, self.extra)
            command.run(args, invocation)

        return command._replace(run=run)


COMMANDS: Final = (
    Listed("up", "start a namenode and datanodes on this machine, until Ctrl-C", extra="server"),
    Listed("datanode", "run a datanode, until Ctrl-C", extra="server"),
    Listed("export", "have others read folders of this machine, where they are, until Ctrl-C", extra="server"),
    Listed("mount", "mount the tree at a local directory", "mount_command", "mount"),
    Listed("umount", "take a mount off; what was closed is on the datanodes"),
    Listed("login", "store a token for a cluster, with its setup code or a token"),
    Listed("logout", "remove the stored token"),
    Listed("ls", "list directories"),
    Listed("put", "upload files and directories"),
    Listed("get", "download files and directories"),
    Listed("cat", "write files to standard output, one after the other"),
    Listed("rm", "remove files, and directories with -r"),
    Listed("mv", "move or rename, each atomically; also from and to local disks"),
    Listed("cp", "copy within DFS, where no data moves, and from and to local disks"),
    Listed("adopt", "copy what another machine exports into DFS, and check it"),
    Listed("sync", "make a directory equal to another one, in DFS or on a local disk"),
    Listed("diff", "show what differs between two files or directories, in DFS or on a local disk"),
    Listed("check", "read every copy of files, and say which are not right"),
    Listed("mkdir", "make directories"),
    Listed("stat", "show all attributes of files", "show_stat"),
    Listed("df", "show how much room there is"),
    Listed("du", "show how much directories hold"),
    Listed("status", "show the cluster's health, its servers and its mounts"),
    Listed("top", "show live traffic by token and by mount"),
    Listed("fsck", "check the metadata and count the copies of every block"),
    Listed("touch", "make empty files, or set the times of those that are there"),
    Listed("ln", "make links"),
    Listed("tree", "draw directories and all that is below them"),
    Listed("find", "find files by name, size, age, ..., and do something with them"),
    Listed("head", "show the beginning of files"),
    Listed("tail", "show the end of files, and with -f what is added"),
    Listed("watch", "show changes as they are made, until Ctrl-C"),
    Listed("append", "add to the end of files"),
    Listed("chmod", "change permissions"),
    Listed("chown", "change owners"),
    Listed("rmdir", "remove empty directories"),
    Listed("xattr", "show, set and remove extended attributes"),
    Listed("chattr", "make files immutable, or ordinary ones again"),
    Listed("lsattr", "show which files are immutable"),
    Listed("setrep", "set how many copies files have"),
    Listed("completion", "have the shell complete commands, options and paths"),
    Listed("profile", "keep names for namenodes, for --profile", "keep_profiles"),
    Listed("balance", "show how blocks move to even out the disks"),
    Listed("drain", "move a datanode's blocks elsewhere, so that it can be taken away"),
    Listed("forget", "strike a datanode that is gone for good"),
    Listed("evict", "end the session of a mount that others are waiting for"),
    Listed("node", "show who is a datanode, let new ones in, and keep others out"),
    Listed("backup", "store the cluster's metadata as a file, to be kept elsewhere"),
    Listed("restore", "give an empty namenode the metadata that the datanodes keep, or that of a backup"),
    Listed("namenode", "run a namenode, until Ctrl-C, or show and change the namenodes of a group"),
    Listed("server", "run the node that DFS_NODE_CLASS names, until Ctrl-C", "run_server", "server"),
    Listed("release", "end the time after a restore in which nothing is deleted"),
    Listed("token", "make, list and revoke the tokens that clients show", "tokens"),
    Listed("ca", "make a CA of your own, and certificates for servers", extra="ca"),
    Listed("upgrade", "show which version the namenode, each datanode and each mount runs"),
    Listed(
        "volume-plugin", "serve Docker volumes that are directories of the tree, until Ctrl-C", "volume_plugin", "mount"
    ),
)

ALIASES: Final = (
    Listed("upload", "upload files and directories: another word for put"),
    Listed("download", "download files and directories: another word for get"),
    Listed("delete", "remove files, and directories with -r: another word for rm", "rm"),
    Listed("master", "say how a namenode is run", "other_servers"),
    Listed("volume", "say how a datanode is run", "other_servers"),
)
"""They work, and are in no list."""
