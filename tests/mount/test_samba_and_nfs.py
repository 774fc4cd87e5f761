"""The recipes of docs/samba-nfs.md, with real servers and user-space clients.

Each server has its own state directories, and a network namespace in which only loopback exists.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import re
import signal
import struct
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from dfs import HttpNameNode
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import Mount, attempt, run
from tests.suites import require

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="the servers change users and open file handles")

MANUAL = (ROOT / "docs/samba-nfs.md").read_text()
LARGE = os.urandom(3_000_000)
USER, UID = "daemon", 1
"""An unprivileged user that every Debian has."""


def recipe(word, mount):
    (text,) = [text for text in re.findall(r"^```\w*\n(.*?)^```", MANUAL, re.MULTILINE | re.DOTALL) if word in text]
    return text.replace("/mnt/dfs", str(mount.path))


@pytest.fixture
def own(make_cluster):
    return make_cluster(1)


@pytest.fixture
def dfs(own):
    with HttpNameNode(own.url) as client:
        client.mkdir("/team")
        client.chown("/team", UID, UID)
        yield client


@pytest.fixture
def options():
    return re.search(r"mount -t dfs -o (\S+)", MANUAL)[1]


@pytest.fixture
def served(own, dfs, options):
    """The recipes' mount, in a folder that the unprivileged user can reach."""
    with tempfile.TemporaryDirectory(prefix="dfs-served-") as folder:
        Path(folder).chmod(0o755)
        mount = Mount(own.url, Path(folder) / "mnt", "-o", options)
        try:
            mount.start()
            yield mount
        finally:
            mount.clean_up()


@contextmanager
def serving(log, *command):
    """Run a server in a new network namespace, and yield the words that run a client there."""
    with log.open("ab") as output:
        words = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *map(str, command)]
        server = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)

    def is_listening():
        assert server.poll() is None, log.read_text()
        process = Path(f"/proc/{server.pid}")
        if (process / "ns/net").readlink() == Path("/proc/self/ns/net").readlink():
            return False
        return any(" 0A " in (process / "net" / name).read_text() for name in ("tcp", "tcp6"))

    try:
        wait_until(is_listening, "the server listens")
        yield ["nsenter", "--net", f"--target={server.pid}"]
    finally:
        with suppress(ProcessLookupError):
            os.killpg(server.pid, signal.SIGKILL)
        server.wait(DEADLINE_S)


@pytest.fixture
def smb(served, tmp_path):
    """Returns a function that runs smbclient's commands in `tmp_path`."""
    require("smbd", "smbclient", "smbpasswd", "unshare", "nsenter", "ip")
    state, config = served.path.parent / "samba", tmp_path / "smb.conf"
    state.mkdir()
    places = ("private dir", "lock directory", "state directory", "cache directory", "pid directory", "ncalrpc dir")
    settings = [*(f"{place} = {state}" for place in places), f"log file = {tmp_path}/smbd.log", "load printers = no"]
    config.write_text("\n".join(["[global]", "interfaces = 127.0.0.1", *settings, recipe("[team]", served)]))
    run(f"printf 'secret\\nsecret\\n' | smbpasswd -c {config} -s -a {USER}")
    command = ("smbd", "--foreground", "--no-process-group", "--debug-stdout", f"--configfile={config}")
    with serving(tmp_path / "smbd.log", *command) as inside:
        client = [*inside, "smbclient", "//127.0.0.1/team", "-s", str(config), "-U", f"{USER}%secret", "-c"]

        def send(commands):
            done = attempt([*client, commands], tmp_path, TZ="UTC")
            return done.stdout + done.stderr

        yield send


def test_samba_reads_and_changes_files(smb, dfs, tmp_path):
    (tmp_path / "large").write_bytes(LARGE)
    output = smb("mkdir dir; put large dir/café; rename dir/café dir/moved; scopy dir/moved copy; setmode copy +h")
    assert "NT_STATUS" not in output
    assert dfs.cat("/team/dir/moved") == dfs.cat("/team/copy") == LARGE
    assert dfs.stat("/team/copy").uid == UID
    assert re.search(rf"copy +A?H +{len(LARGE)}", smb("ls"))
    dfs.tee("/team/dir/moved", b"from elsewhere")
    assert "NT_STATUS" not in smb("get DIR/Moved back")
    assert (tmp_path / "back").read_bytes() == b"from elsewhere"
    dfs.tee("/team/secret", b"root's")
    dfs.chmod("/team/secret", 0o600)
    assert "NT_STATUS_ACCESS_DENIED" in smb("get secret")
    assert "NT_STATUS" not in smb("deltree dir")
    assert sorted(entry.name for entry in dfs.ls("/team")) == ["copy", "secret"]


def test_an_advisory_lock_does_not_fail_reads_and_writes_over_smb(smb, served, dfs, tmp_path):
    dfs.tee("/team/file", b"old")
    dfs.chown("/team/file", UID, UID)
    (tmp_path / "new").write_bytes(b"new")
    with (served.path / "team/file").open("r+b") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        assert "NT_STATUS" not in smb("get file back; put new file")
    assert ((tmp_path / "back").read_bytes(), dfs.cat("/team/file")) == (b"old", b"new")


def test_samba_shows_snapshots_as_previous_versions(smb, dfs, tmp_path):
    def newest(prefix):
        """Wait for a snapshot and for the end of its second, and return SMB's name for it."""

        def names():
            return [one.name for one in dfs.snapshots("/team") if one.name.startswith(prefix)]

        wait_until(names, f"there is a snapshot {prefix}")
        stamp = max(names()).removeprefix(prefix)
        wait_until(lambda: time.strftime("%Y%m%d-%H%M%S", time.gmtime()) > stamp, "the next second begins")
        return time.strftime("@GMT-%Y.%m.%d-%H.%M.%S", time.strptime(stamp, "%Y%m%d-%H%M%S"))

    dfs.mkdir("/team/dir")
    dfs.mkdir("/team/gone/sub", parents=True)
    dfs.tee("/team/dir/deleted", b"deleted")
    dfs.tee("/team/dir/file", b"first")
    for path in ("/team/dir", "/team/dir/file"):
        dfs.chown(path, UID, UID)
    dfs.rm("/team/gone", recursive=True)  # takes an automatic snapshot
    automatic = newest("auto-")
    dfs.rm("/team/dir/deleted")
    dfs.tee("/team/dir/file", b"second")
    dfs.set_snapshot_schedule("/team", daily=3)
    scheduled = newest("daily-")
    dfs.tee("/team/dir/file", b"third")
    dfs.create_snapshot("/team", "v1")
    dfs.tee("/team/dir/file", b"live")

    assert set(re.findall(r"@GMT-[\d.-]+", smb("allinfo dir/file"))) == {automatic, scheduled}
    expected = {
        f"{automatic}/dir/file": b"first",
        f"{automatic}/dir/deleted": b"deleted",
        f"{scheduled}/dir/file": b"second",
        ".snapshots/v1/dir/file": b"third",
        "dir/file": b"live",
    }
    for path, content in expected.items():
        assert "NT_STATUS" not in smb(f"get {path} back"), path
        assert (tmp_path / "back").read_bytes() == content
    assert "gone" in smb(f"ls {automatic}/*")
    assert ".snapshots" not in smb("ls")
    assert "NT_STATUS" in smb(f"put back {automatic}/dir/file")
    assert dfs.cat("/team/dir/file") == b"live"
    assert "NT_STATUS" not in smb("deltree dir")  # its .snapshots is no obstacle
    assert not dfs.exists("/team/dir")


@pytest.fixture
def nfs(served, tmp_path):
    """Returns a function that runs one of libnfs's programs. An argument `/team...` stands for that path's URL."""
    require("ganesha.nfsd", "nfs-ls", "unshare", "nsenter", "ip")
    config, log = tmp_path / "ganesha.conf", tmp_path / "ganesha.log"
    settings = f"NFSV4 {{ Graceless = true; RecoveryRoot = {tmp_path}; }}\nNFS_KRB5 {{ Active_krb5 = false; }}\n"
    config.write_text(settings + recipe("EXPORT {", served).replace("192.0.2.0/24", "127.0.0.1"))
    with serving(log, "ganesha.nfsd", "-F", "-f", config, "-L", log, "-p", tmp_path / "ganesha.pid") as inside:
        wait_until(lambda: "NFS SERVER INITIALIZED" in log.read_text(), "Ganesha is ready")

        def send(program, *words, uid=UID):
            query = f"?version=4&uid={uid}&gid={uid}"
            urls = [f"nfs://127.0.0.1{word}{query}" if word.startswith("/team") else word for word in words]
            done = attempt([*inside, program, *urls], tmp_path)
            return done.stdout + done.stderr

        yield send


CHANGES = """
import ctypes, os, pathlib, sys
lib = ctypes.CDLL("libnfs.so.13")
lib.nfs_init_context.restype, lib.nfs_get_error.restype = ctypes.c_void_p, ctypes.c_char_p
context, file = ctypes.c_void_p(lib.nfs_init_context()), ctypes.c_void_p()
def call(name, *arguments):
    assert getattr(lib, f"nfs_{name}")(context, *arguments) >= 0, (name, lib.nfs_get_error(context))
lib.nfs_parse_url_dir(context, sys.argv[1].encode())
call("mount", b"127.0.0.1", b"/team")
call("mkdir", b"/dir")
call("mkdir", b"/empty")
call("create", b"/new", os.O_WRONLY, 0o644, ctypes.byref(file))
data = pathlib.Path("source").read_bytes()
for at in range(0, len(data), 2000):
    call("pwrite", file, ctypes.c_uint64(at), ctypes.c_uint64(2000), data[at : at + 2000])
call("fsync", file)
call("close", file)
call("rename", b"/new", b"/dir/moved")
call("symlink", b"dir/moved", b"/link")
call("unlink", b"/link")
call("rmdir", b"/empty")
"""
"""Uses libnfs directly: its programs cannot rename or delete, and `nfs-cp` 4.0 fails on large NFSv4 writes."""


def test_ganesha_reads_and_writes_files(nfs, dfs, tmp_path):
    data = LARGE[:100_000]
    (tmp_path / "source").write_bytes(data)
    assert nfs(sys.executable, "-c", CHANGES, "/team") == ""
    assert (dfs.cat("/team/dir/moved"), dfs.stat("/team/dir/moved").uid) == (data, UID)
    assert [entry.name for entry in dfs.ls("/team")] == ["dir"]
    dfs.tee("/team/large", LARGE)
    nfs("nfs-cp", "/team/large", "back")
    assert (tmp_path / "back").read_bytes() == LARGE
    dfs.chmod("/team/large", 0o600)
    wait_until(lambda: "NFS4ERR_ACCESS" in nfs("nfs-cp", "/team/large", "stolen", uid=0), "root is squashed")


def test_ganesha_shows_the_changes_of_other_hosts(nfs, dfs):
    dfs.mkdir("/team/dir")
    names = {f"file{number}" for number in range(300)}
    for name in names:
        dfs.tee(f"/team/dir/{name}", name.encode())

    def listed():
        return sorted(line.split()[-1] for line in nfs("nfs-ls", "/team/dir").splitlines())

    assert listed() == sorted(names)
    assert nfs("nfs-cat", "/team/dir/file1") == "file1"
    dfs.create_snapshot("/team", "v1")
    dfs.tee("/team/dir/file1", b"overwritten")
    wait_until(lambda: nfs("nfs-cat", "/team/dir/file1") == "overwritten", "the new content is read")
    dfs.rename("/team/dir/file2", "/team/dir/file1")
    wait_until(lambda: nfs("nfs-cat", "/team/dir/file1") == "file2", "the replacement is read")
    wait_until(lambda: listed() == sorted(names - {"file2"}), "the listing follows")
    assert nfs("nfs-cat", "/team/.snapshots/v1/dir/file1") == "file1"


@pytest.mark.parametrize("options", ["meta=sync"])
def test_without_the_nfs_option_a_large_listing_fails_and_is_not_cut_short(nfs, served):
    team = served.path / "team"
    run(["touch", *(f"file{number}" for number in range(300))], team)
    listed = nfs("nfs-ls", "/team")
    assert "NFS4ERR_INVAL" in listed
    assert "file" not in listed
    with pytest.raises(OSError, match="Errno 22"):
        read_part(team, read_part(team, 0)[-1][1])


def read_part(path, offset):
    """List a directory as an NFS server does: open it, seek, and read one small buffer. Return names and offsets."""
    buffer, descriptor = ctypes.create_string_buffer(1024), os.open(path, os.O_RDONLY)
    try:
        os.lseek(descriptor, offset, os.SEEK_SET)
        size = ctypes.CDLL(None, use_errno=True).getdents64(descriptor, buffer, len(buffer))
    finally:
        os.close(descriptor)
    if size < 0:
        raise OSError(ctypes.get_errno(), "getdents64")
    found, at = [], 0
    while at < size:
        _, offset, length, _ = struct.unpack_from("=QqHB", buffer, at)
        found.append((buffer[at + 19 : at + length].partition(b"\0")[0].decode(), offset))
        at += length
    return found


def test_directory_offsets_outlive_handles_deletions_and_the_mount(served):
    team, names = served.path / "team", [f"{number:03}" for number in range(200)]
    run(["touch", *names], team)
    assert sorted(path.name for path in team.iterdir()) == names
    seen = read_part(team, 0)
    served.stop()
    served.start()
    while part := read_part(team, seen[-1][1]):
        seen += part
        for name, _ in part:  # as `rm -r` does
            (team / name).unlink()
    assert [name for name, _ in seen] == [".", "..", *names]
    with pytest.raises(OSError, match="Errno 22"):
        read_part(team, 12345)
