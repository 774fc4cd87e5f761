"""POSIX ACLs, file capabilities and `security.` attributes on a mount behave as on a local file system."""

import errno
import os
import random
import shutil
import sys

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.acls import ACCESS, CAPABILITY, DEFAULT, NET_RAW, acl_value
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.mount.acl_workload import GROUPS, USERS, random_acl
from tests.mount.real_mount import attempt, run, run_python
from tests.suites import require

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="the tests act as several users")

AS_ANN = "setpriv --reuid=1001 --regid=2001 --clear-groups"
SHARED = acl_value("u::rwx,u:1001:rwx,g::r-x,m::rwx,o::---")
DUMP = "find . | sort | xargs getfattr -h -d -m - -e hex; find . -printf '%p %M %U %G\\n' | sort"


def workload(place, *arguments):
    command = [sys.executable, "-m", "tests.mount.acl_workload", *map(str, arguments)]
    return run(command, place, PYTHONPATH=str(ROOT)).splitlines()


def compare_with_local(seed, folder, local):
    """Run the workload in both places, and return the final state."""
    for place in (folder, local):
        place.chmod(0o777)
    for found, expected in zip(workload(folder, seed, 700), workload(local, seed, 700), strict=True):
        assert found == expected
    return workload(local)


@pytest.fixture
def there(folder, mount, other_mount):
    return other_mount.path / folder.relative_to(mount.path)


@pytest.mark.parametrize("seed", range(6))
def test_random_calls_match_a_local_file_system(seed, folder, there, tmp_path):
    expected = compare_with_local(seed, folder, tmp_path)
    assert workload(folder) == expected
    assert workload(there) == expected


@pytest.mark.parametrize("minor", [31, 33])
def test_random_calls_match_on_older_kernels_and_without_write_back(minor, cluster, make_mount, tmp_path, monkeypatch):
    monkeypatch.setenv("DFS_FUSE_MINOR", str(minor))
    folder, local = make_mount(cluster.url, "-o", "meta=sync").path / f"minor {minor}", tmp_path / "local"
    folder.mkdir()
    local.mkdir()
    assert compare_with_local(minor, folder, local) == workload(folder)
    setting = f"import os; os.setxattr('g', {ACCESS!r}, {SHARED!r})"
    for groups, mode in (("--groups=5", "2770\n"), ("--clear-groups", "770\n")):
        run("mkdir -p g; chown 1001:5 g; chmod 2700 g", folder)
        run(["setpriv", "--reuid=1001", "--regid=2001", groups, "/usr/bin/env", "python3", "-c", setting], folder)
        assert run("stat -c %a g", folder) == mode


def test_another_mount_follows_changes_of_an_acl_that_leave_the_mode(folder, there):
    run("echo secret > f; chmod 640 f", folder)
    for uid, may_read in ((1002, False), (1001, True), (1002, False), (1001, True)):
        os.setxattr(folder / "f", ACCESS, acl_value(f"u::rw-,u:{uid}:r--,g::---,m::r--,o::---"))
        wait_until(lambda may_read=may_read: (attempt(f"{AS_ANN} cat f", there).returncode == 0) == may_read, "the ACL")


def test_a_default_acl_from_another_host_reaches_a_leased_directory(folder, there):
    run("mkdir d; for n in $(seq 20); do touch d/$n; done", folder)
    os.setxattr(there / "d", DEFAULT, SHARED)
    run("umask 077; for n in $(seq 20); do mkdir d/s$n; touch d/s$n/f; done", folder)
    unnamed = "import os; f = os.open('d', os.O_TMPFILE | os.O_RDWR, 0o666)"
    run_python(f"{unnamed}; os.link('/proc/self/fd/%d' % f, 'd/t', src_dir_fd=f)", folder)
    for place in (folder, there):
        assert os.getxattr(place / "d/s20", DEFAULT) == SHARED
        for file in ("d/s20/f", "d/t"):
            assert os.getxattr(place / file, ACCESS) == acl_value("u::rw-,u:1001:rwx,g::r-x,m::rw-,o::---")


def test_capabilities_take_effect_until_another_host_writes(cluster, make_mount, folder, mount):
    require("setcap")
    trusting = make_mount(cluster.url, "-o", "suid").path / folder.relative_to(mount.path)
    shutil.copy(shutil.which("grep"), folder / "grep")
    run("setcap cap_net_raw=ep grep", folder)
    effective = f"{AS_ANN} env ./grep CapEff /proc/self/status"
    assert int(run(effective, trusting).split()[1], 16) == 1 << 13
    assert int(run(effective, folder).split()[1], 16) == 0  # nosuid
    run("echo >> grep", folder)
    assert int(run(effective, trusting).split()[1], 16) == 0


def test_capabilities_set_after_a_buffered_write_stay(folder, there):
    with (folder / "f").open("wb", buffering=0) as file:
        file.write(b"x" * 200_000)
        os.setxattr(file.fileno(), CAPABILITY, NET_RAW)
    assert os.getxattr(there / "f", CAPABILITY) == NET_RAW


def test_writes_need_no_answer_from_the_namenode(make_cluster, make_mount):
    cluster = make_cluster(1)
    with (make_mount(cluster.url).path / "f").open("wb", buffering=0) as file:
        file.write(b"x" * 200_000)
        os.setxattr(file.fileno(), "user.a", b"this outdates the cached attributes")
        cluster.namenode.pause()
        try:
            assert file.write(b"y") == 1
        finally:
            cluster.namenode.resume()


COPIES = {
    "cp": "cp -a $FROM/. $TO",
    "rsync": "rsync -aAX $FROM/ $TO",
    "tar": "tar --acls --xattrs -C $FROM -c . | tar --acls --xattrs --xattrs-include='*' -C $TO -x",
}


@pytest.fixture
def original(tmp_path):
    for program in ("setfacl", "getfattr", "setcap"):
        require(program)
    (tmp_path / "original").mkdir()
    run(
        """mkdir d; echo small > d/plain; echo small > f; head -c 300000 /dev/urandom > big; mkfifo fifo; ln -s f link
        chown 1001:2001 f big; setfacl -m u:1002:rw,g:2002:r f big fifo d; setfacl -d -m g:2003:rwx d
        for name in f big d; do setfattr -n security.NTACL -v 0x0102 $name; setfattr -n trusted.t -v t $name; done
        setfattr -h -n trusted.t -v t link; setcap cap_net_raw=ep f cap_chown=p big""",
        tmp_path / "original",
    )
    return tmp_path / "original"


@pytest.mark.parametrize("program", COPIES)
def test_archiving_programs_keep_everything(program, original, folder, there, tmp_path):
    require(program)
    (tmp_path / "back").mkdir()
    run(COPIES[program], FROM=str(original), TO=str(folder))
    run(COPIES[program], FROM=str(there), TO=str(tmp_path / "back"))
    assert run(DUMP, folder) == run(DUMP, tmp_path / "back") == run(DUMP, original)


def test_dfs_sync_keeps_everything_and_inherits_nothing(cluster, original, folder, tmp_path):
    os.setxattr(folder, DEFAULT, SHARED)
    remote, back = f"dfs:/{folder.name}/copy", tmp_path / "back"
    sync = [sys.executable, str(ROOT / "dfs.py"), "sync", "-a"]
    for change in ("true", "touch f big", "echo >> f; echo >> big; setcap cap_net_raw=ep f", "chown 7 f; setcap =p f"):
        run(change, original)
        for pair in ((original, remote), (remote, remote + "2"), (remote + "2", back)):
            run([*sync, *map(str, pair)], DFS_URL=cluster.url)
        assert run(DUMP, folder / "copy") == run(DUMP, back) == run(DUMP, original), change


def test_exports_refuse_acls_and_still_apply_the_umask(exporter, mount, tmp_path):
    export = mount.path / "alice"
    run(f"touch f; chmod 754 f; cp -p f {export}/f; umask 027; mkdir {export}/d; touch {export}/g", tmp_path)
    assert run("stat -c %a f d g", export) == "754\n750\n640\n"
    with pytest.raises(OSError, match=os.strerror(errno.ENOTSUP)):
        os.setxattr(export / "f", ACCESS, SHARED)


def succeeds(call, *arguments):
    try:
        call(*arguments)
    except PermissionError:
        return False
    return True


KERNEL_ALLOWS = """
import os
from tests.mount.acl_workload import USERS, acting_as
for number in range(25):
    for uid in list(USERS)[1:]:
        with acting_as(uid):
            def may(kind, wanted): return os.access(f"{kind}{number}", wanted, effective_ids=True)
            print([may("f", 4), may("f", 2), may("d", 4) and may("d", 1), may("d", 3)])
"""


def test_the_namenode_allows_a_users_token_what_the_kernel_allows_the_user(make_cluster, tmp_path):
    cluster, chance, found = make_cluster(1), random.Random(1), []
    tmp_path.chmod(0o755)
    with administering(cluster) as admin:
        users = [(uid, *USERS[uid]) for uid in USERS if uid]
        tokens = [admin.create_token(uid=uid, gid=gid, groups=groups).token for uid, gid, groups in users]
        for number in range(25):
            file, directory = f"/f{number}", f"/d{number}"
            run(f"touch .{file}; mkdir .{directory}", tmp_path)
            admin.touch(file)
            admin.mkdir(directory)
            for path in (file, directory):
                owner, acl = (chance.choice(list(USERS)), chance.choice(GROUPS)), random_acl(chance)
                os.chown(tmp_path / path[1:], *owner)
                os.setxattr(tmp_path / path[1:], ACCESS, acl)
                admin.chown(path, *owner)
                admin.setxattr(path, ACCESS, acl)
            for index, token in enumerate(tokens):
                with HttpNameNode(cluster.url, token=token) as user:
                    calls = [(user.read_bytes, file), (user.append, file, b"x"), (user.ls, directory)]
                    found.append(str([succeeds(*call) for call in (*calls, (user.mkdir, f"{directory}/{index}"))]))
    assert found == run([sys.executable, "-c", KERNEL_ALLOWS], tmp_path, PYTHONPATH=str(ROOT)).splitlines()


def test_a_mount_with_a_users_token_gains_nothing(make_cluster, make_mount, tmp_path):
    cluster = make_cluster(1)
    with administering(cluster) as admin:
        for name, bits in (("shared", "rw-"), ("denied", "---")):
            admin.write_bytes(f"/{name}", b"program")
            admin.setxattr(f"/{name}", ACCESS, acl_value(f"u::rwx,u:1001:{bits},g::r--,m::rw-,o::r--"))
            admin.setxattr(f"/{name}", CAPABILITY, NET_RAW)
        (tmp_path / "token").write_text(admin.create_token(uid=1001).token)
        top = make_mount(cluster.url, "-o", f"token_file={tmp_path / 'token'}").path  # the local caller is root
        assert not succeeds((top / "denied").read_bytes)
        assert not succeeds(os.removexattr, top / "denied", ACCESS)
        assert not succeeds(os.removexattr, top / "denied", CAPABILITY)
        assert not succeeds(os.setxattr, top / "shared", ACCESS, SHARED)
        run("echo more >> shared", top)
        for name in (CAPABILITY, "security.NTACL", "trusted.t"):
            assert not succeeds(os.setxattr, top / "shared", name, NET_RAW)
        assert admin.read_bytes("/shared") == b"programmore\n"
        assert admin.listxattr("/shared") == [ACCESS]
