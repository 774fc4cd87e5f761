"""The addresses of both servers, each declared once, with who may ask there.

Handlers take from it which parameters they allow (`allowed`), datanodes whom they answer (`may`), and the document for
`/docs` is made of what the namenode has for people and programs (openapi.py). What datanodes and mounts alone speak is
in docs/protocol.md.
"""

from __future__ import annotations

import enum
import re
from functools import cache
from typing import Final, Literal, NamedTuple

import msgspec

from dfslib.wire import balance, messages, routes, trees
from dfslib.wire.events import CONTENT_TYPE
from dfslib.wire.group import GroupBody
from dfslib.wire.members import MembersBody
from dfslib.wire.mounts import MountsBody
from dfslib.wire.tokens import LoginBody, NewTokenBody, TokensBody
from dfslib.wire.traffic import TrafficBody
from dfslib.wire.versions import Role

Kind = Literal["text", "flag", "number", "seconds", "mode", "path"]


class Parameter(NamedTuple):
    kind: Kind
    about: str


class Who(enum.Enum):
    OPEN = "everybody"
    CLIENT = "who uses the files, or some of them"
    WHOLE = "who may read all of the tree"
    KEEPER = "administrators; on a loopback namenode that never had an admin token, everybody"
    ADMIN = "who runs the cluster"
    NODE = "datanodes of the cluster, by their signature"
    PASS = "who has a pass of the namenode for what is asked"
    NAMENODE = "the namenode, by its signature"
    MEMBER = "the namenodes of its group, by the key that they share"


class Endpoint(NamedTuple):
    """`parameters`: names in PARAMETERS. `answer`: what a success has; None: nothing. `body`: what is sent, if
    anything; an example of it where that is JSON. `op`: of those that share an address and a method."""

    who: Who
    method: str
    path: str
    about: str
    answer: type[msgspec.Struct] | str | None = None
    parameters: tuple[str, ...] = ()
    op: str = ""
    body: msgspec.Struct | str = ""
    statuses: tuple[int, ...] = (200,)


PARAMETERS: Final = {
    "after": Parameter("path", "only what comes behind this name; of events, behind this position"),
    "append": Parameter("flag", "add the upload to the end of the file"),
    "archive": Parameter("text", "`tar`: of a directory, all that is below it as one archive"),
    "atime": Parameter("seconds", "the time of the last access"),
    "below": Parameter("path", "a directory, relative to the one in the address"),
    "cancel": Parameter("flag", "take it back"),
    "create": Parameter("flag", "fail where there is one"),
    "download": Parameter("flag", "have browsers save the file and not show it"),
    "follow": Parameter("flag", "`false`: a symbolic link itself, and not what it leads to"),
    "force": Parameter("flag", "also where datanodes have not shown that it is the newest, or blocks are lost"),
    "from": Parameter("text", "the URL of the datanode whose copies are taken"),
    "gid": Parameter("number", "the group"),
    "groups": Parameter("text", "further groups, with commas between them"),
    "holes": Parameter("number", "how many of the bytes were not sent, and read as zeros"),
    "id": Parameter("text", "a token's id"),
    "limit": Parameter("number", "so many entries at most, up to 10000"),
    "mode": Parameter("mode", "permissions"),
    "mtime": Parameter("seconds", "the time of the last change"),
    "name": Parameter("text", "the extended attribute's name; what a token is called"),
    "namenode": Parameter("text", "a namenode's number in its group; to add one, with its address: `3@host:8180`"),
    "mount": Parameter("text", "a mount's name: host:/mount/point"),
    "node": Parameter("text", "a datanode's id, at least 8 letters of its beginning, or its URL"),
    "noreplace": Parameter("flag", "fail where the new name is taken"),
    "offset": Parameter("number", "where the part starts in the upload, in bytes"),
    "older": Parameter("flag", "also where datanodes were brought changes that it lacks"),
    "op": Parameter("text", "what to do"),
    "path": Parameter("path", "a directory, with all that is below it; `/` unless given"),
    "page": Parameter("text", "the path of the page in the browser, behind a proxy, with a slash at its end"),
    "parents": Parameter("flag", "make the directories above it that are missing"),
    "recursive": Parameter("flag", "a directory with all that is in it"),
    "redirect": Parameter("flag", "`false`: tell the address in an answer of 200"),
    "replace": Parameter("flag", "fail where there is none"),
    "source": Parameter("path", "the directory from which the batch copies files"),
    "start": Parameter("number", "the offset to begin at"),
    "xattrs": Parameter("flag", "include extended attributes"),
    "replication": Parameter("text", "copies of each block: a number, `all`, or `default`"),
    "rights": Parameter("text", "`ro`: to read, `rw`: to change files as well, `admin`: everything"),
    "size": Parameter("number", "bytes"),
    "to": Parameter("path", "the other path; of a symbolic link, where it leads"),
    "ttl": Parameter("number", "seconds for which it is good; forever unless given"),
    "uid": Parameter("number", "the owner"),
    "upload": Parameter("text", "the id that `op=upload` returned"),
}

_FILE: Final = f"{routes.FS}/{{path}}"
_GET: Final = ("redirect", "follow", "limit", "after", "op", "download", "archive")
_ATTR: Final = messages.AttrBody
_MADE: Final = (201, 200)
_CLUSTER: Final = messages.ClusterBody

ENDPOINTS: Final = (
    Endpoint(
        Who.CLIENT,
        "GET",
        _FILE,
        "A file: a redirect to a datanode, or the bytes. A directory: its entries, or for browsers links",
        messages.ListingBody,
        _GET,
        statuses=(200, 307),
    ),
    Endpoint(Who.CLIENT, "HEAD", _FILE, "The attributes, as headers", None, _GET),
    Endpoint(
        Who.CLIENT,
        "PUT",
        _FILE,
        "The body becomes the file, whole or not at all",
        _ATTR,
        ("parents", "replication", "mode", "mtime", "uid", "gid"),
        body="the file",
        statuses=_MADE,
    ),
    Endpoint(Who.CLIENT, "DELETE", _FILE, "Remove a file or a directory", None, ("recursive",), statuses=(204,)),
    Endpoint(Who.CLIENT, "POST", _FILE, "Make a directory", _ATTR, ("parents", "mode"), "mkdir", statuses=_MADE),
    Endpoint(Who.CLIENT, "POST", _FILE, "Give it another path", _ATTR, ("to", "noreplace"), "rename"),
    Endpoint(Who.CLIENT, "POST", _FILE, "A copy; no data moves", _ATTR, ("to", "parents"), "copy", statuses=_MADE),
    Endpoint(Who.CLIENT, "POST", _FILE, "Another name for the same file", _ATTR, ("to",), "link", statuses=_MADE),
    Endpoint(Who.CLIENT, "POST", _FILE, "A symbolic link", _ATTR, ("to",), "symlink", statuses=_MADE),
    Endpoint(Who.CLIENT, "POST", _FILE, "Cut it off, or make it longer with zeros", _ATTR, ("size",), "truncate"),
    Endpoint(Who.CLIENT, "POST", _FILE, "Add the body at the end", _ATTR, (), "append", "what is added"),
    Endpoint(
        Who.CLIENT,
        "POST",
        _FILE,
        "Begin an upload in parts",
        messages.UploadBody,
        ("size", "parents", "replication", "append"),
        "upload",
        statuses=(201,),
    ),
    Endpoint(
        Who.CLIENT,
        "POST",
        _FILE,
        "Store a part of an upload",
        messages.PartBody,
        ("upload", "offset"),
        "part",
        "a part",
    ),
    Endpoint(
        Who.CLIENT,
        "POST",
        _FILE,
        "Make an upload the file, atomically",
        _ATTR,
        ("upload", "size", "holes", "append", "parents", "replication", "mode", "mtime", "uid", "gid"),
        "commit",
        statuses=_MADE,
    ),
    Endpoint(Who.CLIENT, "POST", _FILE, "Drop an upload", None, ("upload",), "abort", statuses=(204,)),
    Endpoint(
        Who.CLIENT,
        "POST",
        _FILE,
        "Set attributes",
        _ATTR,
        ("mode", "uid", "gid", "atime", "mtime", "follow"),
        "setattr",
    ),
    Endpoint(
        Who.CLIENT,
        "POST",
        _FILE,
        "Set an extended attribute",
        _ATTR,
        ("name", "create", "replace"),
        "setxattr",
        "its value",
    ),
    Endpoint(Who.CLIENT, "POST", _FILE, "Remove an extended attribute", _ATTR, ("name",), "removexattr"),
    Endpoint(
        Who.CLIENT, "POST", _FILE, "Make an empty file, or set the times of one", _ATTR, (), "touch", statuses=_MADE
    ),
    Endpoint(
        Who.CLIENT,
        "POST",
        routes.BATCH,
        "Many files, or parts of them, as one archive: a redirect to a datanode, to which the body is sent again",
        None,
        body=messages.BatchBody([messages.BatchPart("/folder/file.txt", 0, 1000)]),
        statuses=(307,),
    ),
    Endpoint(
        Who.CLIENT,
        "GET",
        routes.EVENTS,
        "Changes as they are made, as Server-Sent Events; `Last-Event-ID` goes before `after`",
        CONTENT_TYPE,
        ("path", "after"),
    ),
    Endpoint(
        Who.CLIENT,
        "GET",
        f"{routes.TREE}/{{path}}",
        "List a directory and the directories that follow it, for copying a tree",
        trees.CONTENT_TYPE,
        ("below", "after", "xattrs"),
    ),
    Endpoint(
        Who.CLIENT,
        "POST",
        f"{routes.TREE}/{{path}}",
        "Create or change many entries below a directory in one transaction",
        None,
        ("source",),
        body="a batch of changes, as msgpack",
        statuses=(204,),
    ),
    Endpoint(
        Who.CLIENT,
        "GET",
        f"{routes.RANGES}/{{path}}",
        "The parts of a file that are not holes",
        trees.DataRanges,
        ("start",),
    ),
    Endpoint(Who.CLIENT, "GET", f"{routes.BROWSE}/{{path}}", "A directory as links, whoever asks", "text/html"),
    Endpoint(Who.CLIENT, "GET", routes.CLUSTER, "The datanodes, and how the cluster is", _CLUSTER),
    Endpoint(Who.CLIENT, "GET", routes.CLUSTER_DF, "How much room there is", messages.DfBody),
    Endpoint(Who.WHOLE, "GET", routes.CLUSTER_BALANCE, "The plan and progress of rebalancing", balance.BalanceBody),
    Endpoint(Who.WHOLE, "GET", routes.CLUSTER_TRAFFIC, "Requests and bytes by token and by mount", TrafficBody),
    Endpoint(Who.WHOLE, "GET", routes.CLUSTER_ACTIVITY, "What was done in the last 15 minutes", messages.ActivityBody),
    Endpoint(
        Who.WHOLE, "GET", routes.CLUSTER_FSCK, "Check the metadata, and count each block's copies", messages.FsckBody
    ),
    Endpoint(
        Who.ADMIN,
        "POST",
        routes.CLUSTER_DRAIN,
        "Have a datanode's blocks copied elsewhere",
        _CLUSTER,
        ("node", "cancel"),
    ),
    Endpoint(Who.ADMIN, "POST", routes.CLUSTER_FORGET, "Strike a datanode that is gone for good", _CLUSTER, ("node",)),
    Endpoint(
        Who.ADMIN,
        "GET",
        routes.CLUSTER_NODES,
        "The datanodes with their keys, those that wait to be let in, and those that are kept out",
        MembersBody,
    ),
    Endpoint(Who.ADMIN, "POST", routes.CLUSTER_APPROVE, "Let a datanode in that waits", MembersBody, ("node",)),
    Endpoint(
        Who.ADMIN,
        "POST",
        routes.CLUSTER_REVOKE,
        "Keep a datanode out from now on, whatever it knows",
        MembersBody,
        ("node", "force"),
    ),
    Endpoint(Who.ADMIN, "GET", routes.CLUSTER_NAMENODES, "The namenodes of the group, and who leads", GroupBody),
    Endpoint(
        Who.ADMIN,
        "POST",
        routes.CLUSTER_NAMENODES_ADD,
        "Take a namenode into the group that waits with an empty folder",
        None,
        ("namenode",),
        statuses=(204,),
    ),
    Endpoint(
        Who.ADMIN,
        "POST",
        routes.CLUSTER_NAMENODES_REMOVE,
        "Have a namenode belong to the group no more",
        None,
        ("namenode",),
        statuses=(204,),
    ),
    Endpoint(
        Who.ADMIN,
        "POST",
        routes.CLUSTER_NAMENODES_TRANSFER,
        "Have another namenode lead the group",
        None,
        ("namenode",),
        statuses=(204,),
    ),
    Endpoint(
        Who.ADMIN, "POST", routes.CLUSTER_RESTORE, "Restore the metadata from the datanodes now", _CLUSTER, ("from",)
    ),
    Endpoint(Who.ADMIN, "GET", routes.CLUSTER_BACKUP, "All of the metadata as one file", "application/octet-stream"),
    Endpoint(
        Who.ADMIN,
        "POST",
        routes.CLUSTER_BACKUP,
        "Restore an empty namenode from a backup",
        _CLUSTER,
        ("older",),
        body="a backup",
    ),
    Endpoint(
        Who.ADMIN,
        "POST",
        routes.CLUSTER_BACKUP_CHECK,
        "Check a backup, and compare it with what the datanodes have",
        messages.BackupBody,
        body="a backup",
    ),
    Endpoint(Who.ADMIN, "POST", routes.CLUSTER_OPEN, "Serve the metadata that is here", _CLUSTER, ("force",)),
    Endpoint(Who.ADMIN, "POST", routes.CLUSTER_RELEASE, "Delete again what no file uses, after a restore", _CLUSTER),
    Endpoint(
        Who.WHOLE, "GET", routes.CLUSTER_MOUNTS, "The mounts, and what each has to itself", MountsBody, ("limit",)
    ),
    Endpoint(Who.ADMIN, "POST", routes.CLUSTER_EVICT, "End the session of a mount", MountsBody, ("mount",)),
    Endpoint(Who.WHOLE, "GET", routes.CLUSTER_UPGRADE, "Who runs which version", messages.UpgradeBody),
    Endpoint(Who.KEEPER, "GET", routes.TOKENS, "The clients' tokens", TokensBody),
    Endpoint(
        Who.KEEPER,
        "POST",
        routes.TOKENS,
        "A new token, which is said once. Its directory is made where it is missing",
        NewTokenBody,
        ("path", "rights", "ttl", "name", "uid", "gid", "groups"),
        statuses=(201,),
    ),
    Endpoint(
        Who.KEEPER,
        "DELETE",
        routes.TOKENS,
        "Revoke a token, or all for a directory",
        TokensBody,
        ("id", "path"),
    ),
    Endpoint(Who.OPEN, "GET", routes.LOGIN, "Describe the caller's token, or why it is not valid", LoginBody),
    Endpoint(
        Who.OPEN,
        "POST",
        routes.LOGIN,
        "Store the token in the body as a browser's cookie, or exchange JSON with the setup `code` for an admin token",
        NewTokenBody,
        ("page",),
        body="a token",
        statuses=(201, 204),
    ),
    Endpoint(Who.OPEN, "POST", routes.LOGOUT, "Clear the login cookie", None, ("page",), statuses=(204,)),
    Endpoint(Who.OPEN, "GET", routes.HEALTHZ, "Whether it is able to serve", messages.HealthBody),
    Endpoint(Who.WHOLE, "GET", routes.METRICS, "Counters for Prometheus", "text/plain"),
    Endpoint(Who.OPEN, "GET", routes.DOCS, "This interface, where each call can be tried", "text/html"),
    Endpoint(Who.OPEN, "GET", routes.OPENAPI, "This document", "application/json"),
    Endpoint(Who.OPEN, "GET", "/", "The page for browsers; for programs what this is", messages.WelcomeBody),
)

PAGE_ALONE: Final = (
    Endpoint(Who.OPEN, "GET", f"{routes.PAGE}/{{name}}", "The parts of the page at `/`"),
    Endpoint(Who.OPEN, "GET", f"{routes.DOCS}/", "A redirect to this interface", statuses=(308,)),
    Endpoint(Who.CLIENT, "POST", routes.BROWSER_ALIASES[routes.BATCH], "`/batch` with a browser's cookie"),
    Endpoint(Who.WHOLE, "GET", routes.BROWSER_ALIASES[routes.METRICS], "`/metrics` with a browser's cookie"),
)
_EXPORT: Final = f"{routes.EXPORTS}/{{ino}}"
PEERS_ALONE: Final = (
    Endpoint(Who.CLIENT, "GET", routes.SESSION, "A mount's session"),
    Endpoint(Who.WHOLE, "GET", f"{routes.CLUSTER_COPIES}/{{ino}}", "Where each copy of a file's blocks can be read"),
    Endpoint(Who.OPEN, "POST", routes.CLUSTER_ENROL, "A datanode that has no key asks for one"),
    Endpoint(Who.NODE, "POST", routes.CLUSTER_JOIN, "A datanode's process begins"),
    Endpoint(Who.NODE, "POST", routes.CLUSTER_REPORT, "The blocks that it has"),
    Endpoint(Who.NODE, "POST", routes.CLUSTER_HEARTBEAT, "It is there, and asks what to do"),
    Endpoint(Who.NODE, "POST", routes.CLUSTER_EXPORT, "An exporter is there, with these folders"),
    Endpoint(Who.NODE, "GET", routes.CLUSTER_EXPORT_LINE, "One that nobody reaches calls back"),
    Endpoint(Who.PASS, "GET", _EXPORT, "Passed on to an exporter: all that an export has"),
    Endpoint(Who.PASS, "GET", f"{_EXPORT}/{{path}}", "Passed on to an exporter: a file"),
    Endpoint(Who.NODE, "GET", routes.CLUSTER_ENTRIES, "What is in a directory"),
    Endpoint(Who.NODE, "POST", routes.CLUSTER_LAYOUTS, "Where the bytes of some files are"),
    Endpoint(Who.NODE, "GET", f"{routes.CLUSTER_LAYOUT}/{{ino}}", "Where a file's bytes are"),
    Endpoint(Who.NODE, "GET", f"{routes.CLUSTER_LOCATE}/{{block}}", "Who has a block"),
)
"""What mounts, datanodes and `dfs check` speak."""
GROUP: Final = (
    Endpoint(Who.MEMBER, "POST", routes.GROUP_PRESENCE, "Another namenode is there, and what its folder has"),
    Endpoint(Who.MEMBER, "POST", routes.GROUP_INVITATION, "Take part in a group"),
    Endpoint(Who.MEMBER, "GET", routes.GROUP_MESSAGES, "What its members say to one another"),
    Endpoint(Who.MEMBER, "GET", routes.GROUP_SNAPSHOT, "All of the metadata"),
    Endpoint(Who.MEMBER, "GET", routes.GROUP_PARTING, "The group has gone on without this one"),
)
"""What a namenode of a group has beside that, whether it leads or not."""

_BLOCK: Final = f"{routes.BLOCKS}/{{block}}"
_COPY: Final = f"{routes.METADATA}/{{name}}"
DATANODE: Final = (
    Endpoint(Who.PASS, "GET", routes.BLOCKS, "Short ranges of blocks"),
    Endpoint(Who.PASS, "PUT", _BLOCK, "Store a block, here or on those that a grant names"),
    Endpoint(Who.PASS, "GET", _BLOCK, "A block, or a range of it"),
    Endpoint(Who.PASS, "GET", f"{_BLOCK}/{{part}}", "The bytes of a block that one file has"),
    Endpoint(Who.NAMENODE, "DELETE", _BLOCK, "Remove a block"),
    Endpoint(Who.NAMENODE, "GET", routes.PROOFS, "Prove that blocks are here"),
    Endpoint(Who.NAMENODE, "POST", routes.SYNC, "Have all that was acknowledged on disk"),
    Endpoint(Who.NAMENODE, "GET", routes.METADATA, "The copies of the metadata"),
    Endpoint(Who.NAMENODE, "PUT", _COPY, "Store one"),
    Endpoint(Who.NAMENODE, "GET", _COPY, "Get one"),
    Endpoint(Who.NAMENODE, "DELETE", _COPY, "Remove one"),
    Endpoint(Who.NAMENODE, "GET", routes.LOG, "Follow the namenode's log, or list its files"),
    Endpoint(Who.NAMENODE, "GET", f"{routes.LOG}/{{name}}", "A file of it"),
    Endpoint(Who.PASS, "GET", f"{routes.FILES}/{{ino}}/{{version}}/{{name}}", "A file"),
    Endpoint(Who.PASS, "POST", routes.BATCH, "Many files as one archive"),
    Endpoint(Who.PASS, "GET", f"{routes.TREES}/{{name}}", "A directory as an archive"),
    Endpoint(Who.OPEN, "GET", routes.HEALTHZ, "Whether it is able to serve"),
    Endpoint(Who.WHOLE, "GET", routes.METRICS, "Counters for Prometheus"),
)
EXPORTER: Final = (
    Endpoint(Who.PASS, "GET", _EXPORT, "Ask for all that an export has"),
    Endpoint(Who.PASS, "POST", _EXPORT, "Change something in it"),
    Endpoint(Who.PASS, "GET", f"{_EXPORT}/{{path}}", "A file where it is"),
    Endpoint(Who.NAMENODE, "PUT", f"{_EXPORT}/{{path}}", "Have one made, or added to"),
)
"""To clients it is a datanode."""
_AT_DATANODE: Final = {(one.method, one.path): one.who for one in (*DATANODE, *EXPORTER)}


_AT_NAMENODE: Final = {
    **{(one.method, one.path.replace("/{path}", "{path}")): one.who for one in (*ENDPOINTS, *PAGE_ALONE)},
    **{(one.method, one.path): one.who for one in PEERS_ALONE},
}


def asked_of_namenode(method: str, path: str) -> Who:
    """Who may ask the namenode this. `path` as it is routed; what is not declared, is for who runs the cluster."""
    return _AT_NAMENODE.get(("GET" if method == "HEAD" else method, path), Who.ADMIN)


def may(method: str, path: str) -> Who:
    """Who may ask a datanode this. `path` as it is declared; what is not, is nobody's but the namenode's."""
    return _AT_DATANODE.get(("GET" if method == "HEAD" else method, path), Who.NAMENODE)


def is_for_servers(role: Role, method: str, path: str) -> bool:
    """Whether nobody asks a server of this role for it but other servers of the cluster. `path` as it stands in the
    request."""
    return _for_servers(role).fullmatch(f"{method} {path}") is not None


@cache
def _for_servers(role: Role) -> re.Pattern[str]:
    endpoints = (*DATANODE, *EXPORTER) if role is Role.DATANODE else (*PEERS_ALONE, *GROUP)
    whose = (Who.NAMENODE, Who.NODE, Who.MEMBER)
    theirs = [one for one in endpoints if one.who in whose or one.path == routes.CLUSTER_ENROL]
    return re.compile("|".join(_pattern(one) for one in theirs))


def _pattern(endpoint: Endpoint) -> str:
    """Of its requests: method and path."""
    method = "(GET|HEAD)" if endpoint.method == "GET" else endpoint.method
    path = re.sub(r"{(\w+)}", lambda name: r"[\s\S]*" if name[1] == "path" else "[^/]*", endpoint.path)
    return f"{method} {path}"


@cache
def allowed(method: str, path: str, op: str = "") -> frozenset[str]:
    """The parameters that such a request may have. `path` as in `routes`."""
    for endpoint in ENDPOINTS:
        if (endpoint.method, endpoint.path.removesuffix("/{path}"), endpoint.op) == (method, path, op):
            return frozenset(endpoint.parameters)
    raise KeyError(f"{method} {path} {op}")
