"""`dfs up`: a namenode and datanodes on this machine, in the foreground, until Ctrl-C."""

from __future__ import annotations

import argparse
import contextlib
import errno
import logging
import logging.handlers
import os
import queue
import secrets
import shlex
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Final

from dfslib.cli.arguments import local_path, nonempty, whole_number
from dfslib.cli.command import Command
from dfslib.cli.footprint import Footprint
from dfslib.cli.interruption import status_of
from dfslib.cli.invocation import Invocation, describe, write_error
from dfslib.cli.processes import Child, labels
from dfslib.cli.root_key import shown_by_environment
from dfslib.client.namenode import HttpNameNode
from dfslib.client.owners import own_user
from dfslib.config import PEERS_MAX, load, parse_replication
from dfslib.errors import DfsError
from dfslib.mount.fuse_mounting import unmount
from dfslib.mount.mounted import Life, life_of
from dfslib.runtime import logins
from dfslib.runtime.checkout import FOLDER, command_of
from dfslib.runtime.shown_token import ShownToken
from dfslib.runtime.system import SYSTEM
from dfslib.security.keys import KEY_BYTES, ROOT_FILE
from dfslib.server_urls import DEFAULT_PORT, is_loopback, server_url

_START_S: Final = 60.0
"""A namenode with a large tree opens it in seconds, a datanode lists its blocks; past this something is wrong."""
_STOP_S: Final = 40.0
"""More than the 30 s that DFS_STOP_TIMEOUT gives to requests that run."""
_UNMOUNT_S: Final = 90.0
"""More than a mount waits at its end, for datanodes and then for the namenode."""
_QUIET_S: Final = 5.0
"""A mount that takes longer to end is spoken of."""
_STOPPED: Final = (0, -signal.SIGTERM, status_of(signal.SIGTERM))
"""How a process ends that is told to; with the last two, one that does not serve yet."""
_NAMENODE: Final = "namenode"
"""The folder of its metadata, and of the key that opens it."""
_LOG: Final = "up.log"
"""What the processes say, below their state."""
_MOUNT_LOG: Final = "mount.log"
_LOG_BYTES: Final = 16 << 20
_POLL_S: Final = 0.1
_GIVE_S: Final = 10.0
_OWN: Final = (
    "DFS_NODE_CLASS", "DFS_HOST", "DFS_PORT", "DFS_DB_PATH", "DFS_FS_ROOT", "DFS_NAMENODE_URL",
    "DFS_ADVERTISE_HOST", "DFS_PUBLIC_URL", "DFS_NEW_CLUSTER", "DFS_NODE_ID", "DFS_PEERS", "DFS_JOIN_PORT",
    "DFS_JOIN_HOST",
)  # fmt: skip
_REREAD: Final = ("DFS_SECRET_FILE", "DFS_TLS_CERT", "DFS_TLS_CA")
"""Files that servers read again at SIGHUP. It ends those that have none."""


@dataclass(frozen=True)
class Plan:
    """One process: its name, which its folder has, too, its port and its DFS_* variables."""

    name: str
    port: int
    variables: Mapping[str, str]


def plan(args: argparse.Namespace) -> list[Plan]:
    """The processes that `args` ask for, the namenodes first."""
    everywhere = args.host in ("0.0.0.0", "::")
    near = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(args.host, args.host)
    public = args.public_host or (_address_of_this_machine() if everywhere else None)
    count = args.namenodes or 1 + sum(
        (args.data / f"{_NAMENODE}{number}").is_dir() for number in range(2, PEERS_MAX + 1)
    )
    ports = [args.port, *range(args.port + args.datanodes + 1, args.port + args.datanodes + count)]
    plans = []
    for number, port in enumerate(ports, 1):
        name = _NAMENODE if number == 1 else f"{_NAMENODE}{number}"
        namenode = {
            "DFS_NODE_CLASS": "dfslib.namenode.node.NameNode",
            "DFS_HOST": args.host,
            "DFS_PORT": str(port),
            "DFS_DB_PATH": str(args.data / name),
        }
        if args.replication is not None:
            namenode["DFS_REPLICATION"] = args.replication
        if len(ports) > 1:
            namenode["DFS_NODE_ID"] = str(number)
            namenode["DFS_PEERS"] = ",".join(f"{id}@{_url(near, one)}" for id, one in enumerate(ports, 1))
        elif not _has_state(args.data):
            namenode["DFS_NEW_CLUSTER"] = "true"  # no datanode can have metadata to be restored: start at once
        plans.append(Plan(name, port, namenode))
    for number in range(1, args.datanodes + 1):
        port = args.port + number
        datanode = {
            "DFS_NODE_CLASS": "dfslib.datanode.node.DataNode",
            "DFS_HOST": args.host,
            "DFS_PORT": str(port),
            "DFS_FS_ROOT": str(args.data / f"data{number}"),
            "DFS_NAMENODE_URL": ",".join(_url(near, one) for one in ports),
            "DFS_ADVERTISE_HOST": near,
        }
        if public:
            datanode["DFS_PUBLIC_URL"] = _url(public, port)
        plans.append(Plan(f"data{number}", port, datanode))
    return plans


class Cluster:
    """The running processes. Everything happens in one thread, which waits for events: signals and deaths."""

    def __init__(self, plans: list[Plan], near: str, args: argparse.Namespace) -> None:
        """`near`: the host by which this machine reaches them. Makes the folder of their state. Raises OSError."""
        self._mountpoint: Path | None = args.mount
        self._data: Path = args.data
        self._keeps_log = _has_state(args.data)
        self._footprint = Footprint()
        self._footprint.make_folder(args.data, 0o700)
        if not args.data.is_dir():
            raise NotADirectoryError
        for name in (*(item.name for item in plans), *(() if self._keeps_log else (_LOG, _MOUNT_LOG))):
            self._footprint.expect(args.data / name)
        self._log = None if args.verbose else _open_log(args.data / _LOG)
        self._mounted = False
        self._opened = False
        self._ready = False
        self._plans = plans
        self._namenodes = sum(item.name.startswith(_NAMENODE) for item in plans)
        """They are the first of the plans, and of the processes."""
        self._url = ",".join(_url(near, item.port) for item in plans[: self._namenodes])
        self._public_hosts = _public_hosts(args)
        self._is_closed = False
        self._remote_address = ""
        """What other machines log in to, if the cluster is closed."""
        self._namenode_folder: Path = args.data / _NAMENODE
        self._root_key = shown_by_environment(os.environ, self._namenode_folder)
        self._events: queue.SimpleQueue[object] = queue.SimpleQueue()
        self._children: list[Child] = []
        """The servers."""
        self._mount_process: Child | None = None
        self._signals = 0
        self._rereads = False
        """SIGHUP has come, and was not passed on yet."""
        self._waits_for = ""
        """What the namenode said the last time that it answered, where it is not open."""
        self.failed = False

    def run(self) -> None:
        """Start, serve, stop. `failed` tells whether a process ended that should not have."""
        with self._signal_handlers():
            try:
                if self._start():
                    self._ready = True
                    self._give_root()
                    self._log_in()
                    self._mount()
                    self._tell()
                    self._serve()
            finally:
                leaves = self._ready or self._holds_files()
                self._stop()
                if self._log is not None:
                    self._log.close()
                if not leaves:
                    self._footprint.remove()

    @contextlib.contextmanager
    def _signal_handlers(self) -> Iterator[None]:
        def on_signal(number: int, frame: FrameType | None) -> None:
            self._signals += 1
            self._events.put(number)

        has_files = any(map(os.environ.get, _REREAD))
        hears_hangup = signal.getsignal(signal.SIGHUP) is signal.SIG_DFL  # not under nohup(1)
        ends_with_terminal = hears_hangup and _has_terminal()

        def on_hangup(number: int, frame: FrameType | None) -> None:
            if has_files and (not ends_with_terminal or _has_terminal()):
                self._rereads = True
            else:
                self._signals = self._signals or 1  # it hastens nothing: the shell and the kernel both send one
            self._events.put(number)

        handlers = {signal.SIGINT: on_signal, signal.SIGTERM: on_signal}
        if has_files or hears_hangup:
            handlers[signal.SIGHUP] = on_hangup
        before = {number: signal.signal(number, handler) for number, handler in handlers.items()}
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    def _start(self) -> bool:
        """True when every datanode is alive; False when told to stop before. Ends `failed` otherwise.

        The datanodes start when a namenode answers, otherwise their first words would be warnings; not only when it
        is healthy, since one that has lost its metadata waits for them.
        """
        label = labels([plan.name for plan in self._plans], self._log is None and sys.stderr.isatty())
        inherited = {key: value for key, value in os.environ.items() if key not in _OWN}
        command = command_of("dfslib.runtime.server")
        deadline = time.monotonic() + _START_S
        with HttpNameNode(self._url, timeout_s=1.0, token=self._root_key) as namenode:
            for group, ready in (
                (self._plans[: self._namenodes], lambda: self._alive(namenode) >= 0),
                (self._plans[self._namenodes :], lambda: self._alive(namenode) >= self._datanodes),
            ):
                for item in group:
                    env = {**inherited, **item.variables, **self._credentials(item), "PYTHONUNBUFFERED": "1"}
                    self._children.append(Child(item.name, command, env, self._logger(label[item.name]), self._events))
                if not self._wait_until(ready, deadline):
                    return False
        return True

    def _credentials(self, item: Plan) -> dict[str, str]:
        """Return the variables with which a server joins although the cluster is closed.

        A datanode shows the cluster's key as its approval. Namenodes of a group beyond loopback need a secret, which is
        the cluster's key, so that the same folders also work on loopback.
        """
        if os.environ.get("DFS_SECRET_FILE"):
            return {}
        if not item.name.startswith(_NAMENODE):
            token = ShownToken(self._root_key).text()
            return {"DFS_TOKEN": token} if token else {}
        if self._namenodes == 1 or is_loopback(item.variables["DFS_HOST"]):
            return {}
        files = [self._data / one.name / ROOT_FILE for one in self._plans[: self._namenodes]]
        own = self._data / item.name / ROOT_FILE
        if not own.exists():
            key = next((one.read_bytes() for one in files if one.exists()), secrets.token_hex(KEY_BYTES).encode())
            own.parent.mkdir(0o700, exist_ok=True)
            SYSTEM.disk.replace_file(own, key, private=True)
        return {"DFS_SECRET_FILE": str(own)}

    @property
    def _datanodes(self) -> int:
        return len(self._plans) - self._namenodes

    def _logger(self, label: str) -> Callable[[str], None]:
        """Takes the lines of one process."""
        log = self._log
        if log is None:
            return lambda line: write_error(f"{label} {line}")

        def keep(line: str) -> None:
            log.handle(logging.makeLogRecord({"msg": f"{label} {line}"}))

        return keep

    def _holds_files(self) -> bool:
        """Whether somebody may have stored something before the start failed."""
        if not self._opened:
            return False
        try:
            with HttpNameNode(self._url, timeout_s=1.0, token=self._root_key) as namenode:
                return bool(namenode.ls("/"))
        except OSError:
            return True

    def _give_root(self) -> None:
        """An empty tree belongs to who starts it: else only root could write to the mount. By looking, not by
        remembering that it is new: a start that was cut short is made good by the next one."""
        user = own_user()
        if not user.is_given or self._signals:
            return
        try:
            with HttpNameNode(self._url, timeout_s=_GIVE_S, token=self._root_key) as namenode:
                if namenode.stat("/").uid == 0 and not namenode.ls("/"):
                    namenode.chown("/", user.uid or 0, user.gid or 0)
        except OSError as error:
            sys.stderr.write(f"dfs: the tree's root stays root's: {error}\n")

    def _log_in(self) -> None:
        """Store an admin token for the user if the cluster is closed from the start."""
        hosts = self._public_hosts or (["localhost"] if load(os.environ, "DFS_AUTH")["DFS_AUTH"] else [])
        if not hosts or self._signals:
            return
        ports = [item.port for item in self._plans[: self._namenodes]]
        urls = [*self._url.split(","), *(_url(host, port) for host in hosts for port in ports)]
        try:
            with HttpNameNode(self._url, timeout_s=_GIVE_S, token=self._root_key) as namenode:
                if namenode.status().auth == "open":
                    return
                login = logins.find(urls[0])
                if login is None or not login.is_admin or not _is_accepted(self._url, login.token):
                    logins.make_folder()
                    login = logins.Login(namenode.create_token("/", "admin", name=logins.token_name()).token, True)
            logins.store(urls, login)
        except OSError as error:
            self._say(f"cannot log you in: {describe(error)}; create a token with the command below")
        self._is_closed = True
        if self._public_hosts:
            self._remote_address = logins.as_typed([_url(self._public_hosts[-1], port) for port in ports])

    def _mount(self) -> None:
        """At the directory asked for; the cluster goes on without, if it cannot be."""
        if self._mountpoint is None or self._signals:
            return
        made = Footprint()
        made.make_folder(self._mountpoint)
        log = str(self._data / _MOUNT_LOG)
        words = ["--log", log, "--data-dir", str(self._namenode_folder), str(self._mountpoint), self._url]
        command = [*command_of("dfs"), "mount", "--foreground", *words]
        was_free = not _is_served(self._mountpoint)  # else the mount says why it cannot be
        mount = self._mount_process = Child("mount", command, os.environ, write_error, self._events, cleans_up=True)
        while mount.running and not self._signals:
            if was_free and _is_served(self._mountpoint):
                self._mounted = True
                return
            with contextlib.suppress(subprocess.TimeoutExpired):
                mount.process.wait(_POLL_S)
        if not mount.running:
            mount.finish()
            made.remove()
            self._complain(f"{self._mountpoint} is not mounted; the cluster runs without")

    def _wait_until(self, ready: Callable[[], bool], deadline: float) -> bool:
        while not self._signals:
            dead = next((child for child in self._children if not child.running), None)
            if dead is not None:
                self._complain_of(dead)
                return False
            if ready():
                return True
            if time.monotonic() > deadline:
                why = f": {self._waits_for}" if self._waits_for else ""
                self._complain(f"the cluster is not healthy after {_START_S:.0f} s{why}{self._where()}")
                return False
            with contextlib.suppress(queue.Empty):
                self._events.get(timeout=_POLL_S)
        return False

    def _alive(self, namenode: HttpNameNode) -> int:
        """Datanodes that are alive; -1 where the namenode does not answer yet."""
        try:
            status = namenode.status()
        except OSError as error:
            if error.errno == errno.EPROTO:
                raise  # its certificate is not for this address, and will not be
            return -1
        self._opened = self._opened or status.metadata.state == "open"
        self._waits_for = status.metadata.detail if status.metadata.state != "open" else ""
        return sum(node.state == "alive" for node in status.nodes)

    def _tell(self) -> None:
        program = "curl --cacert $DFS_TLS_CA" if os.environ.get("DFS_TLS_CA") else "curl"
        if self._is_closed:
            program += ' -H "Authorization: Bearer $TOKEN"'
        any_url = self._url.partition(",")[0]
        curl = f"{program} -T FILE {any_url}fs/FILE; {program} -L {any_url}fs/FILE"
        command = "./dfs.py" if Path(FOLDER, "dfs.py").exists() else "dfs"
        shell = f"{command} --url {self._url} put -r FOLDER /"
        script = f'from dfs import HttpNameNode; HttpNameNode("{self._url}").ls("/")'
        mounted = f"mounted: {self._mountpoint}\n" if self._mounted else ""
        namenodes = f"{self._namenodes} namenodes" if self._namenodes > 1 else "a namenode"
        datanodes = f"{self._datanodes} datanodes" if self._datanodes > 1 else "a datanode"
        self._say(f"{namenodes} and {datanodes} are ready at {self._url}, with their state in {self._data}")
        sys.stdout.write(f"curl:    {curl}\nshell:   {shell}\nPython:  {script}\n{mounted}")
        if self._is_closed:
            create = f"{command} --url {self._url} token create --data-dir {shlex.quote(str(self._namenode_folder))}"
            sys.stdout.write(f"token:   {create}\n")
        if self._remote_address:
            sys.stdout.write(f"others:  dfs login {self._remote_address}    # on their machines, with a token\n")
        sys.stdout.flush()
        self._say(f"Ctrl-C stops them{self._where()}")

    def _serve(self) -> None:
        """Until a signal, or until nothing is left to serve."""
        while not self._signals:
            if self._rereads:
                self._rereads = False
                for child in self._children:
                    child.signal(signal.SIGHUP)
            event = self._events.get()
            if not isinstance(event, Child):
                continue
            if event is self._mount_process:
                if self._mounted and event.process.returncode:  # 0: the user has taken it off
                    self._complain(f"mount {event.how_it_ended()}; the log is {self._data / _MOUNT_LOG}")
            else:
                left = sum(child.running for child in self._children)
                self._complain_of(event, f"; {left} processes go on")
                if not left:
                    return

    def _stop(self) -> None:
        """The mount first, while there is somebody to take what was written. Then the datanodes, so that they can take
        their leave from the namenode."""
        self._unmount()
        for group in (self._children[self._namenodes :], self._children[: self._namenodes]):
            running = [child for child in group if child.running]
            for child in running:
                child.signal(signal.SIGTERM)
            self._await_end(running, _STOP_S)

    def _unmount(self) -> None:
        """To kill the mount loses what it has not written, so no signal hastens before the user is told so."""
        mount = self._mount_process
        if mount is None or self._mountpoint is None:
            return
        if mount.running:
            mount.signal(signal.SIGTERM)
            try:
                mount.process.wait(_QUIET_S)
            except subprocess.TimeoutExpired:
                self._say("the mount still writes what is left; another Ctrl-C gives that up")
            self._await_end([mount], _UNMOUNT_S)
        if life_of(self._mountpoint) is Life.DEAD:
            try:
                unmount(self._mountpoint.absolute(), lazy=True)
            except DfsError as error:
                self._complain(str(error))

    def _await_end(self, running: list[Child], patience_s: float) -> None:
        """Of those that were told to stop. A second signal hastens."""
        deadline = time.monotonic() + patience_s
        hasten = self._signals + 1
        while any(child.running for child in running):
            if time.monotonic() > deadline or (self._signals >= hasten and self._signals > 1):
                for child in running:
                    if child.running:
                        self._complain(f"{child.name} does not stop; killing it")
                        child.signal(signal.SIGKILL)
                break
            with contextlib.suppress(queue.Empty):
                self._events.get(timeout=_POLL_S)
        for child in running:
            child.finish()
            if child.process.returncode not in _STOPPED:
                self._complain(f"{child.name} {child.how_it_ended()}")

    def _complain_of(self, child: Child, then: str = "") -> None:
        """A process that ended by itself, with its last words where they are not on the screen."""
        child.finish()
        words = [] if self._log is None else child.last_words()
        self._complain("\n    ".join([f"{child.name} {child.how_it_ended()}{then}{self._where()}", *words]))

    def _where(self) -> str:
        """Where there is more to read; what a start that failed leaves is taken away."""
        return f"; the log is {self._data / _LOG}" if self._log is not None and (self._ready or self._keeps_log) else ""

    def _complain(self, text: str) -> None:
        self.failed = True
        self._say(text)

    def _say(self, text: str) -> None:
        write_error(f"dfs: {text}")


def _public_hosts(args: argparse.Namespace) -> list[str]:
    """Return the hosts by which a cluster beyond loopback is reached, the one for other machines last."""
    if is_loopback(args.host):
        return []
    if args.host in ("0.0.0.0", "::"):
        return ["localhost", args.public_host or _address_of_this_machine()]
    return [args.public_host or args.host]


def _is_accepted(url: str, token: str) -> bool:
    """Return whether an admin token is valid. Raises OSError if the namenode does not answer."""
    try:
        with HttpNameNode(url, timeout_s=_GIVE_S, token=token) as namenode:
            namenode.tokens()
    except PermissionError:
        return False
    return True


def _is_served(mountpoint: Path) -> bool:
    """Whether a mount is there whose process lives."""
    return life_of(mountpoint) not in (None, Life.DEAD)


def _open_log(path: Path) -> logging.Handler:
    """For lines as they are. Raises OSError."""
    return logging.handlers.RotatingFileHandler(path, maxBytes=_LOG_BYTES, backupCount=1, errors="backslashreplace")


def _has_state(data: Path) -> bool:
    """Whether a namenode or a datanode has ever run on this folder."""
    return any(folder.is_dir() for folder in (data / _NAMENODE, *data.glob("data*")))


def _check_ports(host: str, plans: list[Plan]) -> None:
    """Raise OSError naming the first port that is taken, before anything is started."""
    for item in plans:
        try:
            family, kind, protocol, _, address = socket.getaddrinfo(host, item.port, type=socket.SOCK_STREAM)[0]
        except socket.gaierror as error:
            raise OSError(errno.EADDRNOTAVAIL, f"host {host} cannot be found: {error.strerror}") from error
        with socket.socket(family, kind, protocol) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(address)
                probe.listen(1)
            except OSError as error:
                why = f"cannot be had: {error.strerror}"
                if error.errno == errno.EADDRINUSE:
                    why = "is already in use; --port N, or make up PORT=N, takes others"
                raise OSError(error.errno, f"port {item.port} on {host} (for {item.name}) {why}") from error


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True


def _address_of_this_machine() -> str:
    """The address other machines see, as far as the routing table tells. Sends nothing."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))  # RFC 5737: an address that is nobody's
        except OSError:
            return "127.0.0.1"
        return str(probe.getsockname()[0])


def _url(host: str, port: int) -> str:
    scheme = "https" if os.environ.get("DFS_TLS_CERT") else "http"  # which the processes inherit
    return server_url(host, port, scheme)


def _replication(text: str) -> str:
    try:
        parse_replication(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"{text!r} {error}") from error
    return text


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--datanodes", metavar="N", type=whole_number(1, 1000), default=3, help="how many datanodes (default: 3)"
    )
    parser.add_argument(
        "--namenodes",
        metavar="N",
        type=whole_number(1, PEERS_MAX),
        help="how many namenodes; with three, each of them can end (default: as many as there were, or 1)",
    )
    parser.add_argument(
        "--data", metavar="DIR", type=local_path, default=Path("var"), help="their state (default: ./var)"
    )
    parser.add_argument("--host", type=nonempty, default="127.0.0.1", help="address to listen on (default: 127.0.0.1)")
    parser.add_argument(
        "--port",
        type=whole_number(1, 65535),
        default=DEFAULT_PORT,
        help="the namenode's; the datanodes' follow, then those of more namenodes (default: 8180)",
    )
    parser.add_argument("--replication", metavar="N|all", type=_replication, help="copies of each block (default: all)")
    parser.add_argument("--mount", metavar="DIR", type=local_path, help="also mount the tree there")
    parser.add_argument(
        "-v", "--verbose", action="store_true", help=f"show what the processes log, rather than keep it in DIR/{_LOG}"
    )
    parser.add_argument("--public-host", metavar="HOST", type=nonempty, help="where clients reach the datanodes")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    plans = plan(args)
    if max(item.port for item in plans) > 65535:
        invocation.complain(f"--port {args.port} leaves no ports for {args.datanodes} datanodes")
        raise SystemExit(2)
    copies = args.replication or os.environ.get("DFS_REPLICATION", "all")
    if copies.isdigit() and int(copies) > args.datanodes:
        invocation.complain(
            f"{copies} copies of each block need {copies} datanodes, and --datanodes is {args.datanodes}"
        )
        raise SystemExit(2)
    _check_ports(args.host, plans)
    near = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(args.host, args.host)
    try:
        cluster = Cluster(plans, near, args)
    except (FileExistsError, NotADirectoryError):
        invocation.complain(f"--data {args.data}: a folder is wanted, and there is a file")
        return
    cluster.run()
    invocation.failed = invocation.failed or cluster.failed


COMMAND = Command(
    examples="""\
  dfs up                                    three datanodes, state in ./var
  dfs up --mount ./mnt                      the same, and a directory to work in
  dfs up --namenodes 3                      it goes on when any one process is killed
  dfs up --datanodes 5 --data /srv/dfs --replication 3
  dfs up --host 0.0.0.0 --public-host files.example.org""",
    configure=_configure,
    run=_run,
)
