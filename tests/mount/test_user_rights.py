"""A user's mount follows changes of the user's groups, also for open files and the kernel's caches."""

from __future__ import annotations

import os
import pwd
import shlex
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
import requests

from tests.cluster.gateways.test_s3_policies import set_policy, statement
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.plain_http import address_of
from tests.cluster.harness.real_cluster import ROOT, MakeCluster, wait_until
from tests.cluster.harness.s3_gateway import Bucket, running_gateway
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import MakeMount, run

DATA = os.urandom(300_000)


def names(directory: Path) -> list[str]:
    return sorted(one.name for one in directory.iterdir())


def fails(call: Callable[..., object], *arguments: object) -> bool:
    try:
        call(*arguments)
    except OSError:
        return True
    return False


def test_a_mount_loses_and_gains_directories_with_its_user(
    make_cluster: MakeCluster, make_mount: MakeMount, tmp_path: Path
) -> None:
    cluster = make_cluster(1)
    with administering(cluster) as dfs, ExitStack() as stack:
        for group in ("design", "sales"):
            dfs.add_group(group, directories=[f"/teams/{group}"])
            dfs.write_bytes(f"/teams/{group}/file", DATA)
        dfs.add_user("ann", groups=["design"])
        (tmp_path / "token").write_text(dfs.create_token(user="ann").token)
        top = make_mount(cluster.url, "-o", f"token_file={tmp_path}/token").path
        shared = stack.enter_context((top / "teams/design/file").open("r+b", buffering=0)).fileno()
        own = stack.enter_context((top / "home/ann/file").open("w+b", buffering=0)).fileno()
        assert (names(top), names(top / "teams")) == (["home", "teams"], ["design"])
        assert os.pread(shared, len(DATA), 0) == DATA
        assert fails(os.stat, top / "teams/sales")

        os.write(own, b"one")
        dfs.set_user("ann", add_groups=["sales"])
        wait_until(lambda: not fails(os.stat, top / "teams/sales/file"), "the new team folder appears")
        assert names(top / "teams") == ["design", "sales"]
        assert os.pread(shared, len(DATA), 0) == DATA

        dfs.chmod("/teams/design", 0o777)  # so that only the scope protects it
        dfs.chmod("/teams/design/file", 0o666)
        assert os.pread(shared, len(DATA), 0) == DATA
        dfs.set_user("ann", remove_groups=["design"])
        os.write(own, b" two")
        os.fsync(own)  # it is sent with the old rights, and must not fail for that
        wait_until(lambda: fails(os.pread, shared, 10, 0), "the cached pages of the open file are refused")
        assert fails((top / "teams/design/file").read_bytes)
        assert fails(lambda: (os.pwrite(shared, b"x", 0), os.fsync(shared)))
        assert names(top / "teams") == ["sales"]
        assert (dfs.read_bytes("/home/ann/file"), dfs.read_bytes("/teams/design/file")) == (b"one two", DATA)

        assert os.pread(own, 10, 0) == b"one two"
        dfs.disable_user("ann")
        wait_until(lambda: fails(os.pread, own, 10, 0), "a disabled user's open file is refused")
        assert fails(names, top)
        dfs.enable_user("ann")
        wait_until(lambda: not fails(os.pread, own, 10, 0), "the open file works again")
        assert os.pread(own, 10, 0) == b"one two"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to act as another local user")
def test_a_members_mount_works_for_a_person_with_another_local_uid(
    make_cluster: MakeCluster, make_mount: MakeMount, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, person = make_cluster(1), pwd.getpwnam("nobody")
    with administering(cluster) as dfs:
        dfs.add_group("design", directories=["/teams/design"])
        ann = dfs.add_user("ann", groups=["design"])
        dfs.write_bytes("/teams/design/private", DATA)
        dfs.chmod("/teams/design/private", 0o600)
        monkeypatch.setenv("DFS_TOKEN", dfs.create_token(user="ann").token)
        monkeypatch.setenv("SUDO_UID", str(person.pw_uid))
        top = make_mount(cluster.url).path

        def works(script: str) -> bool:
            ids = {"user": person.pw_uid, "group": person.pw_gid, "extra_groups": []}
            return subprocess.run(["sh", "-c", script], cwd=top, timeout=DEADLINE_S, check=False, **ids).returncode == 0

        assert works("echo text > home/ann/file && cp -p home/ann/file teams/design/")
        assert dfs.stat("/teams/design/file").uid == ann.uid
        assert not works("cat teams/design/private")
        assert not works("chmod 644 teams/design/private")


def test_an_export_follows_the_rights_of_a_mounts_user(
    make_cluster: MakeCluster, make_mount: MakeMount, tmp_path: Path
) -> None:
    cluster = make_cluster(1)
    exporter = Exporter(cluster, "/machines/nas")
    with ExitStack() as stack:
        exporter.start()
        stack.callback(exporter.stop)
        (exporter.root / "file").write_bytes(DATA)
        dfs = stack.enter_context(administering(cluster))
        dfs.add_user("ann", directories=["/machines"])
        (tmp_path / "token").write_text(dfs.create_token(user="ann").token)
        path = make_mount(cluster.url, "-o", f"token_file={tmp_path}/token").path / "machines/nas/file"
        held = stack.enter_context(path.open("rb", buffering=0)).fileno()

        def signed_url() -> str:
            token = (tmp_path / "token").read_text()
            return address_of(cluster.url, "/fs/machines/nas/file", Authorization=f"Bearer {token}")

        def is_refused(url: str) -> bool:
            return requests.get(url, timeout=DEADLINE_S).status_code == 403

        old = signed_url()
        assert (os.pread(held, 10, 0), is_refused(old)) == (DATA[:10], False)
        dfs.set_user("ann", add_directories=["/other"])
        wait_until(lambda: is_refused(old), "a URL ends with the rights that it was signed for")
        assert (path.read_bytes(), is_refused(signed_url())) == (DATA, False)
        dfs.set_user("ann", remove_directories=["/machines"])
        wait_until(lambda: fails(os.pread, held, 10, 0), "the open file is refused")
        assert fails(path.read_bytes)


def test_directories_above_the_granted_ones_do_not_show_other_users(make_cluster, make_mount, tmp_path):
    cluster = make_cluster(1)
    with administering(cluster) as dfs:
        dfs.mkdir("/home")
        dfs.chmod("/home", 0o700)  # so each user gets an ACL entry
        ann = dfs.add_user("ann")
        (tmp_path / "token").write_text(dfs.create_token(user="ann").token)

        def seen():
            top = make_mount(cluster.url, "-o", f"token_file={tmp_path}/token").path
            return run("stat -c '%h %s %x %y %z' . home; ls -ld --full-time home; getfacl -n home", top)

        before = seen()
        dfs.add_user("bob")
        dfs.mkdir("/other")
        assert seen() == before
        assert before.startswith("3 0 ")
        assert f"user:{ann.uid}:" in before


@pytest.mark.skipif(os.geteuid() != 0, reason="only root's copies keep the owner")
def test_root_copies_a_tree_with_its_owners_to_a_members_mount(make_cluster, make_mount, tmp_path):
    cluster = make_cluster(1)
    with administering(cluster) as dfs:
        design = dfs.add_group("design", directories=["/teams/design"])
        ann = dfs.add_user("ann", groups=["design"])
        (tmp_path / "token").write_text(dfs.create_token(user="ann").token)
        top = make_mount(cluster.url, "-o", f"token_file={tmp_path}/token").path
        run("mkdir -p tree/sub; echo x > tree/sub/file; ln -s sub tree/link; chown -R 41005:41005 tree/sub", tmp_path)
        for target, gid in (("home/ann", ann.gid), ("teams/design", design.gid)):
            run(f"cp -a {tmp_path}/tree cp; for _ in 1 2; do rsync -a {tmp_path}/tree/ rsync; done", top / target)
            copies = [dfs.stat(f"/{target}/{copy}/sub/file") for copy in ("cp", "rsync")]
            assert [(one.uid, one.gid, one.size) for one in copies] == [(ann.uid, gid, 2)] * 2
        os.chown(top / "home/ann/cp", 0, design.gid)
        assert (dfs.stat("/home/ann/cp").uid, dfs.stat("/home/ann/cp").gid) == (ann.uid, design.gid)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to act as another local user")
def test_an_ordinary_user_mounts_with_a_members_token(make_cluster):
    cluster, person = make_cluster(1), pwd.getpwnam("nobody")
    dfs_py = shlex.join([sys.executable, str(ROOT / "dfs.py")])
    use = f"""
        cd /mnt; mkdir dfs tree; echo text > tree/file; chgrp 41005 tree/file
        {dfs_py} mount dfs {cluster.url}; trap '{dfs_py} umount dfs' EXIT
        cp -a tree dfs/home/ann/; rsync -a tree dfs/teams/design/; echo more >> dfs/teams/design/tree/file
        stat -c %u dfs/home/ann; ls dfs/home
    """
    # In a namespace of its own, /dev/fuse is open to everybody, as udev makes it.
    prepare = f"""
        mount -t tmpfs -o dev none /mnt; mknod -m 666 /mnt/fuse c 10 229; mount --bind /mnt/fuse /dev/fuse
        setpriv --reuid {person.pw_uid} --regid {person.pw_gid} --groups 41005 bash -euc {shlex.quote(use)}
    """
    with administering(cluster) as dfs:
        dfs.add_group("design", directories=["/teams/design"])
        ann, _ = dfs.add_user("ann", groups=["design"]), dfs.add_user("bob")
        token = dfs.create_token(user="ann").token
        said = run(["unshare", "--mount", "bash", "-euc", prepare], DFS_TOKEN=token, HOME="/mnt")
        assert said.split()[-2:] == [str(person.pw_uid), "ann"]
        assert dfs.stat("/home/ann/tree/file").uid == ann.uid
        assert dfs.read_bytes("/teams/design/tree/file") == b"text\nmore\n"


@pytest.mark.parametrize("change", ["demote", "disable", "disable and enable"])
def test_unflushed_changes_of_a_former_admin_are_neither_lost_nor_applied(
    make_cluster, make_mount, tmp_path, monkeypatch, change
):
    cluster = make_cluster(1)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with administering(cluster) as dfs:
        dfs.add_user("ann", role="admin")
        (tmp_path / "token").write_text(dfs.create_token(user="ann").token)
        mount = make_mount(cluster.url, "-o", f"token_file={tmp_path}/token,timeout=5")
        (work := mount.path / "work").mkdir()
        for number in range(20):  # the mount gets a lease on the directory
            with (work / f"early{number}").open("wb", buffering=0) as early:
                early.write(b"early")
                os.fsync(early.fileno())
        cluster.namenode.pause()
        (work / "closed").write_bytes(b"closed")
        mount.pause()
        cluster.namenode.kill()  # so the flush has certainly not arrived
        cluster.namenode.start()
        if change == "demote":
            dfs.set_user("ann", role="member")
        else:
            dfs.disable_user("ann")
        mount.resume()
        wait_until(lambda: fails(names, work), "the old rights have ended")
        if change == "disable and enable":
            dfs.enable_user("ann")
            wait_until(lambda: not fails(names, work), "the mount is accepted again")
            assert (mount.stop(), dfs.read_bytes("/work/closed")) == (0, b"closed")
            return
        if change == "demote":
            (mount.path / "home/ann/later").write_bytes(b"later")
            assert dfs.stat("/home/ann/later").uid == dfs.user("ann").uid
        assert mount.stop() != 0
        if change == "disable":  # the mount could not end its session
            dfs.evict(f"{socket.gethostname()}:{mount.path}")
        assert not dfs.exists("/work/closed")
        (kept,) = tmp_path.glob("state/dfs/lost+found/*/work/closed")
        assert kept.read_bytes() == b"closed"
        assert str(kept) in mount.log.read_text()


def test_deny_in_a_bucket_policy_closes_the_bucket_on_a_mount(
    make_cluster: MakeCluster, make_mount: MakeMount, tmp_path: Path
) -> None:
    cluster = make_cluster(1)
    with running_gateway(cluster) as gateway, administering(cluster) as dfs:
        bucket = Bucket.create(gateway, dfs.create_s3_key())
        bucket.put("dir/file", DATA)
        dfs.chmod(bucket.path, 0o777)
        dfs.add_user("ann", directories=["/buckets"])
        (tmp_path / "token").write_text(dfs.create_token(user="ann").token)
        top = make_mount(cluster.url, "-o", f"token_file={tmp_path}/token").path / "buckets" / bucket.name
        with (top / "dir/file").open("rb", buffering=0) as file:
            assert os.pread(file.fileno(), len(DATA), 0) == DATA
            set_policy(bucket, statement("Deny", "GetObject", "dir/*", to="ann"))
            wait_until(lambda: fails(os.pread, file.fileno(), 10, 0), "the open file is refused")
        assert fails((top / "dir/file").read_bytes)
        assert fails(names, top)
        bucket.delete_bucket_policy()
        wait_until(lambda: not fails((top / "dir/file").read_bytes), "the bucket is open again")
