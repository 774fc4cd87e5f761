"""Files that are open on several hosts: shared mappings, running programs, and locks that end with a close."""

from __future__ import annotations

import shutil
import subprocess
import sys
import urllib.error
import urllib.request

import pytest

from tests.cluster.harness.real_cluster import wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import attempt, run, run_python, waits_for_mount

pytestmark = pytest.mark.slow

INTERPRETER = """
import errno, fcntl, mmap, os, sqlite3, subprocess, sys

def connect(path):
    return sqlite3.connect(path, timeout=20, isolation_level=None)

for line in sys.stdin:
    result = "ok"
    try: exec(line)
    except OSError as error: result = errno.errorcode[error.errno]
    except sqlite3.Error: result = "database error"
    print(result, flush=True)
"""
WAL = "db = connect('db'); db.execute('pragma journal_mode=wal'); db.execute('create table t(i)')"
INSERT = "db.execute('insert into t values (1)')"
COUNT = "result = db.execute('select count(*) from t').fetchone()[0]"
MAP = "fd = os.open('f', os.O_RDWR); mapping = mmap.mmap(fd, 4096)"


class Program:
    """A Python process that runs one line at a time, and reports `result` or the name of the error."""

    def __init__(self, directory):
        self.process = subprocess.Popen(
            [sys.executable, "-c", INTERPRETER], cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def send(self, line):
        print(line, file=self.process.stdin, flush=True)

    def result(self):
        return self.process.stdout.readline().strip()

    def __call__(self, line):
        self.send(line)
        return self.result()

    def end(self):
        if self.process.returncode is None:
            self.process.kill()
            self.process.communicate(timeout=DEADLINE_S)


@pytest.fixture
def start(make_mount):
    """Start programs. They end before the test's own mounts do."""
    programs = []

    def start(directory):
        programs.append(Program(directory))
        return programs[-1]

    yield start
    for program in programs:
        program.end()


@pytest.fixture
def hosts(folder, other_mount, start):
    """A program on each of two mounts, in the same directory."""
    return start(folder), start(other_mount.path / folder.name)


def restart(cluster):
    cluster.namenode.kill()
    cluster.namenode.start()
    cluster.wait_alive()


def put(url, data):
    """Return the HTTP status of an upload."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, data, method="PUT"), timeout=DEADLINE_S) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


# Shared mappings.


def test_one_host_at_a_time_maps_a_file_for_writing(hosts):
    a, b = hosts
    assert a("open('f', 'wb').write(bytes(4096))") == "ok"
    assert a(MAP) == "ok"
    assert b(MAP) == "ENODEV"
    assert a("second = mmap.mmap(other := os.open('f', os.O_RDWR), 4096); second.close(); os.close(other)") == "ok"
    assert b("mmap.mmap(fd, 4096, mmap.MAP_PRIVATE).close(); os.close(fd)") == "ok"
    assert b("reader = mmap.mmap(os.open('f', os.O_RDONLY), 4096, prot=mmap.PROT_READ)") == "ok"
    assert a("mapping[0] = 1; mapping.close(); os.close(fd)") == "ok"
    for turn in range(1, 40):  # b keeps its read-only mapping all the time
        host = hosts[turn % 2]
        assert host(f"{MAP}; result = mapping[0]; mapping[0] += 1; mapping.close(); os.close(fd)") == str(turn)


def test_a_file_that_is_still_open_in_a_leased_directory_is_mapped_by_its_creator_only(folder, other_mount, start):
    a = start(folder)
    assert a("os.mkdir('d'); os.chdir('d'); [os.mkdir(str(n)) for n in range(20)]") == "ok"
    assert a("fd = os.open('f', os.O_RDWR | os.O_CREAT); os.write(fd, bytes(4096))") == "ok"
    assert a("open('g', 'wb').write(bytes(4096)); again = os.open('g', os.O_RDWR)") == "ok"
    b = start(other_mount.path / folder.name / "d")
    assert b("mmap.mmap(os.open('g', os.O_RDWR), 4096)") == "ENODEV"
    assert a("os.fsync(fd)") == "ok"
    assert b(MAP) == "ENODEV"


def test_direct_writes_of_the_second_host_reach_its_cached_readers(hosts):
    a, b = hosts
    assert a("fd = os.open('f', os.O_RDWR | os.O_CREAT); os.write(fd, b'old'); os.fsync(fd)") == "ok"
    assert b("reader = os.open('f', os.O_RDONLY); result = os.pread(reader, 9, 0)") == "b'old'"
    assert b("fd = os.open('f', os.O_RDWR); os.write(fd, b'new'); result = os.pread(reader, 9, 0)") == "b'new'"


@pytest.mark.parametrize(
    "write",
    [
        "os.write(os.open('f', os.O_RDWR | os.O_DSYNC), b'durable')",
        "os.pwritev(os.open('f', os.O_RDWR), [b'durable'], 0, os.RWF_DSYNC)",
    ],
)
def test_a_synchronous_write_of_the_second_host_survives_its_mount(cluster, folder, make_mount, start, write):
    doomed = make_mount(cluster.url)
    a, b = start(folder), start(doomed.path / folder.name)
    assert a("fd = os.open('f', os.O_RDWR | os.O_CREAT)") == "ok"
    assert b(write) == "ok"
    doomed.kill()
    assert run("cat f", folder) == "durable"


# SQLite.


def test_the_second_host_of_a_wal_database_gets_an_error_until_the_first_has_closed_it(hosts):
    a, b = hosts
    assert a(f"{WAL}; {INSERT}") == "ok"
    assert b(f"db = connect('db'); {INSERT}") == "database error"
    assert a(INSERT) == "ok"
    assert b("db.close()") == a("db.close()") == "ok"
    for turn in range(3, 13):
        assert hosts[turn % 2](f"db = connect('db'); {INSERT}; {COUNT}; db.close()") == str(turn)


READ_ONLY = "db = sqlite3.connect('file:db?mode=ro&readonly_shm=1', uri=True, isolation_level=None)"


@pytest.mark.parametrize("arguments", [("-o", "ro"), ("-o", "ro", "--binding", "fusepy")], ids=["linux", "libfuse"])
def test_a_read_only_host_gets_an_error_while_another_has_a_wal_database(cluster, folder, make_mount, start, arguments):
    a, b = start(folder), start(make_mount(cluster.url, *arguments).path / folder.name)
    assert a(f"{WAL}; {INSERT}") == "ok"
    assert b(f"db = connect('db'); {COUNT}") == "database error"
    assert a(f"{INSERT}; db.execute('pragma wal_checkpoint(truncate)'); {INSERT}") == "ok"
    assert b(COUNT) == "database error"
    a.end()  # leaves the log and its index
    wait_until(lambda: b(COUNT) == "3", "the reader builds its own index")

    a = start(folder)
    assert a(f"db = connect('db'); {INSERT}") == "ok"  # the reader does not keep writers away
    assert b(COUNT) == "database error"
    assert a("db.close()") == "ok"
    assert b(COUNT) == "4"


def test_a_read_only_connection_shares_a_wal_database_with_its_own_host_only(hosts, folder, start):
    (a, b), reader = hosts, start(folder)
    assert a(f"{WAL}; {INSERT}") == "ok"
    assert reader(f"{READ_ONLY}; {COUNT}") == "1"
    assert a(f"{INSERT}; db.close()") == "ok"
    assert reader(COUNT) == "2"
    assert b(f"db = connect('db'); {INSERT}") == "database error"
    assert b("db.close()") == reader("db.close()") == "ok"
    assert b(f"db = connect('db'); {INSERT}; {COUNT}") == "3"


def test_the_lock_of_a_wal_index_is_an_ordinary_lock_in_other_files(hosts):
    a, b = hosts
    assert a("fd = os.open('f', os.O_RDWR | os.O_CREAT); fcntl.lockf(fd, fcntl.LOCK_SH, 1, 128)") == "ok"
    assert b("fcntl.lockf(os.open('f', os.O_RDONLY), fcntl.LOCK_SH, 1, 128)") == "ok"


@pytest.mark.parametrize("journal", ["wal", "delete"])
def test_every_commit_of_two_competing_hosts_is_there(hosts, journal):
    a, b = hosts
    assert a(f"{WAL.replace('wal', journal)}; db.close()") == "ok"
    committed = 0
    for _ in range(12):
        for host in hosts:
            host.send(f"db = connect('db'); {INSERT}; {INSERT.replace('(1)', '(2)')}")
        committed += [host.result() for host in hosts].count("ok")
        for host in hosts:
            host.send("db.close()")
        assert a.result() == b.result() == "ok"
    assert committed >= (24 if journal == "delete" else 12)
    assert b("db = connect('db'); result = db.execute('pragma integrity_check').fetchone()[0]") == "ok"
    assert b("result = db.execute('select count(*) from t where i = 2').fetchone()[0]") == str(committed)


def test_a_wal_database_stays_with_its_host_across_a_pause_and_a_restart(make_cluster, make_mount, start):
    cluster = make_cluster(1)
    first, second = make_mount(cluster.url), make_mount(cluster.url)
    a, b = start(first.path), start(second.path)
    intrude = f"db = connect('db'); {INSERT}"
    assert a(f"{WAL}; {INSERT}") == "ok"
    assert b("os.listdir()") == "ok"  # so that nothing is leased

    first.pause()
    assert b(intrude) == "database error"
    assert b("db.close()") == "ok"
    restart(cluster)
    assert b("mmap.mmap(fd := os.open('db-shm', os.O_RDWR), 1)") == "ENODEV"
    assert b("os.close(fd)") == "ok"
    first.resume()
    assert a(INSERT) == "ok"

    restart(cluster)
    assert b(intrude) == "database error"
    assert a(f"{INSERT}; db.close()") == b("db.close()") == "ok"
    assert b(f"db = connect('db'); {COUNT}") == "3"


def test_nobody_trusts_the_wal_index_that_a_dead_host_left(make_cluster, make_mount, start):
    """The failed connection on the second host keeps SQLite from rebuilding the index."""
    cluster = make_cluster(1, DFS_SESSION_GRACE="2")
    first, second = make_mount(cluster.url), make_mount(cluster.url)
    a, failed, b = start(first.path), start(second.path), start(second.path)
    assert a(f"{WAL}; {INSERT}") == "ok"
    assert failed(f"db = connect('db'); {INSERT}") == "database error"
    assert a(f"{INSERT}; {INSERT}") == "ok"
    first.kill()
    wait_until(lambda: "session ended" in cluster.logs(), "the end of the session")
    assert b(f"db = connect('db'); {COUNT}") == "database error"
    assert failed("db.close()") == b("db.close()") == "ok"
    assert b(f"db = connect('db'); {COUNT}") == "3"


# Programs.

RUN = "program = subprocess.Popen(['./cat'], stdin=subprocess.PIPE, stdout=subprocess.PIPE)"
FINISH = "result = program.communicate(b'alive')[0], program.returncode"


def test_a_running_program_cannot_be_overwritten_from_anywhere(cluster, folder, other_mount, hosts):
    a, b = hosts
    there, url = other_mount.path / folder.name, f"{cluster.url}fs/{folder.name}/cat"
    run(f"cp {shutil.which('cat')} cat", folder)
    assert a(RUN) == "ok"
    assert "Text file busy" in attempt("cp /bin/ls cat", there, LC_ALL="C").stderr
    for change in ("os.open('cat', os.O_RDWR)", "os.open('cat', os.O_RDONLY | os.O_TRUNC)", "os.truncate('cat', 1)"):
        assert b(change) == "ETXTBSY"
    assert put(url, b"new") == put(url, bytes(1 << 20)) == 409
    assert b(f"os.chmod('cat', 0o700); {RUN}; {FINISH}") == "(b'alive', 0)"
    assert a(f"reader = open('cat', 'rb'); {FINISH}") == "(b'alive', 0)"
    assert put(url, b"new") < 300
    assert b("open('cat', 'wb').close()") == "ok"


def test_a_running_program_can_be_replaced_by_a_rename(folder, hosts):
    a, b = hosts
    run(f"cp {shutil.which('cat')} cat", folder)
    assert a(RUN) == "ok"
    assert b("open('new', 'w').write('new'); os.rename('new', 'cat')") == "ok"
    assert a(FINISH) == "(b'alive', 0)"


def test_a_program_runs_as_soon_as_another_host_has_closed_it(folder, hosts):
    a, b = hosts
    run(f"cp {shutil.which('cat')} cat", folder)
    for _ in range(20):
        assert a("fd = os.open('cat', os.O_WRONLY)") == "ok"
        assert b(RUN) == "ETXTBSY"
        assert a("os.close(fd)") == "ok"
        assert b(f"{RUN}; {FINISH}") == "(b'alive', 0)"


def test_a_running_program_is_protected_after_a_restart(make_cluster, make_mount, start):
    cluster = make_cluster(1)
    first, second = make_mount(cluster.url), make_mount(cluster.url)
    a, b = start(first.path), start(second.path)
    run(f"cp {shutil.which('cat')} cat", first.path)
    assert a(RUN) == "ok"
    assert b("os.stat('cat')") == "ok"
    restart(cluster)
    assert put(f"{cluster.url}fs/cat", b"new") == 409
    assert b("open('cat', 'wb')") == "ETXTBSY"
    assert a(FINISH) == "(b'alive', 0)"


# Locks.


@pytest.mark.parametrize(
    "lock",
    [
        "fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)",
        "fcntl.fcntl(file, fcntl.F_OFD_SETLK, struct.pack('hhqqi4x', fcntl.F_WRLCK, 0, 0, 0, 0))",
    ],
    ids=["flock", "ofd"],
)
def test_a_lock_is_free_when_its_close_has_returned(folder, other_mount, lock):
    code = f"""
import fcntl, struct
open("f", "wb").write(bytes(4 << 20))
for turn in range(300):
    with open("{other_mount.path / folder.name}/f" if turn % 3 else "f", "rb+", buffering=0) as file:
        {lock}
        file.read(turn % 2)  # read-ahead delays the release
"""
    run_python(code, folder)


# Calls by path.


@pytest.mark.parametrize(
    ("call", "is_changed"),
    [
        ("os.chmod('d/f', 0o600)", "os.stat(path).st_mode & 0o777 == 0o600"),
        ("os.chown('d/f', 7, 7)", "os.stat(path).st_uid == 7"),
        ("os.utime('d/f', (7, 7))", "os.stat(path).st_mtime == 7"),
        ("os.link('d/f', 'link')", "os.stat(path).st_nlink == 2"),
        ("os.setxattr('d/f', 'user.a', b'')", "os.listxattr(path) == ['user.a']"),
    ],
    ids=["chmod", "chown", "utime", "link", "setxattr"],
)
@pytest.mark.parametrize(
    ("move", "old"),
    [("os.rename('d/f', 'old')", "old"), ("os.rename('d', 'old'); os.mkdir('d')", "old/f")],
    ids=["file", "directory"],
)
def test_a_call_by_path_changes_the_file_that_has_the_name(other_mount, hosts, call, is_changed, move, old):
    a, b = hosts
    assert a("os.mkdir('d'); open('d/f', 'w').close()") == "ok"
    assert b("os.stat('d/f'); os.stat('d'); os.stat('.')") == "ok"
    other_mount.pause()  # its kernel keeps the old names
    try:
        assert a(f"{move}; open('d/f', 'w').close()") == "ok"
        b.send(call)
        wait_until(lambda: waits_for_mount(b.process.pid), "the call reaches the mount")
    finally:
        other_mount.resume()
    assert b.result() == "ok"
    assert b(f"result = [{is_changed} for path in ('d/f', '{old}')]") == "[True, False]"


def test_a_call_on_a_descriptor_changes_the_file_that_lost_its_name(hosts):
    a, b = hosts
    assert a("os.mkdir('d'); open('d/f', 'w').close(); os.mkfifo('d/p')") == "ok"
    assert b("fds = [os.open(one, os.O_RDONLY | os.O_NONBLOCK) for one in ('d', 'd/f', 'd/p')]") == "ok"
    assert b("handle = os.open('d/f', os.O_PATH)") == "ok"
    assert a("os.rename('d', 'old'); os.mkdir('d')") == "ok"
    assert b("[(os.fchmod(fd, 0o711), os.fchown(fd, 7, 7), os.utime(fd), os.close(fd)) for fd in fds]") == "ok"
    assert b("os.chmod(f'/proc/self/fd/{handle}', 0o700)") == "ok"
    assert b("os.link(f'/proc/self/fd/{handle}', 'link', src_dir_fd=handle, follow_symlinks=True)") == "ok"
    assert a("result = [oct(os.stat(one).st_mode)[-3:] for one in ('old', 'link', 'old/p')]") == "['711', '700', '711']"
