"""A background mount returns at its path after its process has crashed, and only then."""

import contextlib
import os
import pwd
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from dfslib.cli import mount_helper
from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import attempt, run

DFS = [sys.executable, str(ROOT / "dfs.py")]
pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


class Place:
    """A mount point. The mount's processes, and those that they start, are recognized by a variable."""

    def __init__(self, folder):
        self.path = folder / "mnt"
        self.log = folder / "log"
        self.path.mkdir()

    def start(self, command):
        run(command, self.path.parent, TEST_MOUNT=str(self.path), HOME=str(self.path.parent))

    def mount(self, url, *arguments, prefix=()):
        self.start([*prefix, *DFS, "mount", "--log", "log", *arguments, "mnt", url])

    def processes(self):
        found = []
        for folder in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if f"TEST_MOUNT={self.path}".encode() in (folder / "environ").read_bytes().split(b"\0"):
                    found.append(folder)
        return found

    def server(self):
        for folder in self.processes():
            with contextlib.suppress(OSError):
                if any(str(link.readlink()) == "/dev/fuse" for link in (folder / "fd").iterdir()):
                    return int(folder.name)
        return None

    def options(self):
        lines = Path("/proc/self/mountinfo").read_text().splitlines()
        return [(fields[5], *fields[-2:]) for fields in map(str.split, lines) if fields[4] == str(self.path)]

    def crash(self):
        old = self.server()
        os.kill(old, signal.SIGKILL)
        wait_until(lambda: self.server() != old, "the process has died")

    def wait_for(self, command, prefix=()):
        wait_until(lambda: not attempt([*prefix, "sh", "-c", command]).returncode, command, pause_s=0.1)

    def wait_until_gone(self):
        wait_until(lambda: not self.processes(), "the mount and its watchdog have ended")
        assert not self.options()


@pytest.fixture
def place(tmp_path):
    made = Place(tmp_path)
    yield made
    while made.options():
        subprocess.run(["umount", "-l", made.path], check=True, timeout=DEADLINE_S)
    made.wait_until_gone()


@pytest.mark.parametrize("binding", ["linux", "fusepy"])
def test_mount_returns_with_its_options_after_each_crash(make_cluster, place, binding):
    cluster = make_cluster(1)
    place.path.with_name("token").write_text(make_admin(cluster))
    place.mount(cluster.url, "--binding", binding, "-o", "noexec,uid=77,token_file=token")
    run("echo kept > f; sync f", place.path)
    before = place.options()
    for delay_s in (1, 2):
        place.crash()
        place.wait_for(f"grep kept {place.path}/f && echo x > {place.path}/g")
        assert f"again_in_s={delay_s}" in place.log.read_text()
        assert (place.options(), run("stat -c %u f", place.path)) == (before, "77\n")
    os.kill(place.server(), signal.SIGTERM)
    place.wait_until_gone()


def test_mount_from_fstab_returns_as_it_was_remounted(cluster, place):
    with HttpNameNode(cluster.url) as dfs:
        dfs.mkdir("/part")
        dfs.mkdir("/part/inner")
    helper = [*DFS, "--mount-helper", f"127.0.0.1:{cluster.namenode.port}/part", str(place.path)]
    place.start([*helper, "-o", "rw,_netdev,noatime,exec"])
    assert mount_helper.run([*helper[-2:], "-o", "remount,ro,noatime,noexec"]) == 0
    before = place.options()
    place.crash()
    place.wait_for(f"ls {place.path} | grep inner")
    assert place.options() == before
    assert "Read-only" in attempt(f"touch {place.path}/f").stderr


@pytest.fixture
def as_user(place, request):
    """The prefix of a command that runs as the owner of the mount point, who is not root."""
    for above in place.path.parents:
        if above.stat().st_mode & 0o005 != 0o005:
            above.chmod(0o755)
    user = pwd.getpwnam("nobody")
    for path in (place.path, place.path.parent):
        os.chown(path, user.pw_uid, user.pw_gid)
    device = Path("/dev/fuse")
    mode = device.stat().st_mode
    device.chmod(0o666)  # as udev has it
    request.addfinalizer(lambda: device.chmod(mode & 0o7777))
    as_user = ["setpriv", "--reuid", str(user.pw_uid), "--regid", str(user.pw_gid), "--clear-groups"]
    if attempt([*as_user, sys.executable, "-c", ""]).returncode:
        pytest.skip(f"another user cannot start {sys.executable}")
    return as_user


def test_mount_of_another_user_returns(cluster, place, as_user):
    place.mount(cluster.url, "-o", "noexec", prefix=as_user)
    before = place.options()
    place.crash()
    place.wait_for(f"stat -f -c %T {place.path} | grep fuse", as_user)
    assert place.options() == before


@pytest.mark.parametrize("binding", ["linux", "fusepy"])
@pytest.mark.parametrize("user", ["root", "other"])
def test_program_that_retries_never_writes_to_the_local_directory(cluster, place, request, user, binding):
    prefix = [] if user == "root" else request.getfixturevalue("as_user")
    with HttpNameNode(cluster.url) as dfs:
        dfs.chmod("/", 0o777)
    place.mount(cluster.url, "--binding", binding, prefix=prefix)
    before = set(place.path.parent.iterdir())
    place.crash()
    path = str(place.path / f"{user}-{binding}")
    run(
        [*prefix, sys.executable, "-c", f"while True:\n try: open({path!r}, 'w').close(); break\n except OSError: pass"]
    )
    place.wait_for(f"ls {place.path} && test $(grep -c ' {place.path} ' /proc/self/mountinfo) = 1", prefix)
    wait_until(lambda: place.log.read_text().count(" mounted mountpoint") == 2, "it is mounted")
    run([*prefix, *DFS, "umount", str(place.path)])
    assert list(place.path.iterdir()) == []
    assert set(place.path.parent.iterdir()) == before


def test_mount_stays_dead_rather_than_uncover_the_local_directory(cluster, place, as_user):
    place.mount(cluster.url, prefix=as_user)
    os.chown(place.path.parent, 0, 0)
    place.crash()
    wait_until(lambda: "run `dfs mount` again" in place.log.read_text(), "the log says what to do")
    assert "not connected" in attempt([*as_user, "touch", f"{place.path}/f"]).stderr
    place.mount(cluster.url, prefix=as_user)
    run([*as_user, *DFS, "umount", str(place.path)])


def test_mount_returns_after_an_outage_unless_it_was_unmounted(make_cluster, place):
    cluster = make_cluster(1)
    place.mount(cluster.url)
    for outage in (1, 2):
        cluster.namenode.kill()
        place.crash()
        wait_until(lambda n=outage: place.log.read_text().count("cannot mount again") == n, "an attempt has failed")
        if outage == 2:
            run(["umount", "-l", str(place.path)])
        cluster.namenode.start()
        if outage == 1:
            place.wait_for(f"ls {place.path}")
    place.wait_until_gone()


def test_mount_that_is_killed_after_a_lazy_unmount_does_not_return(cluster, place):
    place.mount(cluster.url)
    held = os.open(place.path, os.O_PATH)
    try:
        run(["umount", "-l", str(place.path)])
        place.crash()
        place.wait_until_gone()
    finally:
        os.close(held)
