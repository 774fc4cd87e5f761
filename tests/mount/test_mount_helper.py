"""`make install`, and then the real mount(8), findmnt(8) and umount(8), in a namespace of mounts of their own."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import ROOT, Cluster
from tests.cluster.harness.tls_cluster import TlsCluster, running
from tests.mount.real_mount import attempt, run

PRELUDE = """
# the system's /sbin with what was installed beside it; nobody outside of this namespace sees that
mkdir real; mount --bind "$(readlink -f /sbin)" real
make -s -C "$ROOT" install PREFIX=/usr DESTDIR="$PWD/new"
for program in real/*; do ln -s "$PWD/$program" new/sbin/; done
mount --bind new/sbin "$(readlink -f /sbin)"
mkdir -p mnt
trap 'while mountpoint -q mnt; do umount -l mnt; done' EXIT
status() { local code=0; "$@" 2> said || code=$?; echo "$code $(cat said)"; }
"""


@pytest.fixture
def script(cluster: Cluster, tmp_path: Path) -> list[str]:
    if os.geteuid() != 0:
        pytest.skip("mounts as root does")
    return ["unshare", "--mount", "--propagation", "private", "bash", "-euo", "pipefail", "-c"]


def in_namespace(script: list[str], lines: str, tmp_path: Path, source: str) -> list[str]:
    return run([*script, PRELUDE + lines], tmp_path, ROOT=str(ROOT), SOURCE=source).splitlines()


def test_mount_findmnt_remount_umount(script: list[str], cluster: Cluster, tmp_path: Path) -> None:
    source = f"127.0.0.1:{cluster.namenode.port}"
    said = in_namespace(
        script,
        """
        for type in dfs fuse.dfs; do
            mount -t $type -o noexec,noatime,_netdev,x-systemd.automount,cache=32 $SOURCE mnt
            findmnt -n -o SOURCE,FSTYPE --mountpoint "$PWD/mnt"
            findmnt -n -o VFS-OPTIONS --mountpoint "$PWD/mnt"
            echo $type > mnt/f
            mount -o remount,ro mnt
            status touch mnt/g
            mount -o remount,rw mnt
            touch mnt/g
            findmnt -n -o VFS-OPTIONS --mountpoint "$PWD/mnt"
            umount $SOURCE
            ls mnt
        done
        """,
        tmp_path,
        source,
    )
    each = [
        f"{source} fuse.dfs", "rw,nosuid,nodev,noexec,noatime",
        "1 touch: cannot touch 'mnt/g': Read-only file system", "rw,nosuid,nodev,noexec,noatime",
    ]  # fmt: skip
    assert [" ".join(line.split()) for line in said] == each * 2


@pytest.mark.slow
def test_umount_waits_until_the_cluster_has_everything(script, make_cluster, tmp_path):
    """The namenode is stopped with writes pending. After umount, the mount's process is killed as at a shutdown."""
    cluster = make_cluster(1)
    said = in_namespace(
        script,
        f"""
        "$ROOT/dfs.py" -f -o timeout=3 mnt $SOURCE 2> log & mount=$!
        trap 'kill -CONT {cluster.namenode.pid}; kill -KILL $mount || true' EXIT
        until mountpoint -q mnt; do kill -0 $mount; sleep 0.1; done
        exec 3> mnt/f
        kill -STOP {cluster.namenode.pid}
        echo pending >&3
        exec 3>&- || true
        status umount mnt
        grep -c " $PWD/mnt " /proc/self/mountinfo
        kill -CONT {cluster.namenode.pid}
        mkdir mnt/d; for n in $(seq 200); do echo $n > mnt/d/$n; done
        umount "$PWD/mnt" -c  # as systemd calls it
        kill -KILL $mount || true
        ls mnt
        """,
        tmp_path,
        f"127.0.0.1:{cluster.namenode.port}",
    )
    assert said[0].startswith("32 umount.fuse.dfs: ")
    assert said[1:] == ["1"]
    with HttpNameNode(cluster.url) as tree:
        assert (tree.cat("/f"), tree.cat("/d/200")) == (b"pending\n", b"200\n")


@pytest.mark.slow
def test_umount_keeps_its_flags_and_statuses(script, cluster, tmp_path):
    said = in_namespace(
        script,
        """
        mount -t dfs $SOURCE mnt
        exec 3< mnt
        status umount mnt
        status umount -l mnt
        exec 3<&-
        ls mnt
        status new/sbin/umount.dfs mnt -x > /dev/null; grep -c "unrecognized" said
        """,
        tmp_path,
        f"127.0.0.1:{cluster.namenode.port}",
    )
    assert said == [f"32 umount: {tmp_path}/mnt: target is busy.", "0 ", "1"]


def test_the_command_by_its_path(script: list[str], cluster: Cluster, tmp_path: Path) -> None:
    source = f"127.0.0.1:{cluster.namenode.port}"
    said = in_namespace(
        script,
        """
        mount -t fuse "$ROOT/dfs.py#$SOURCE" mnt -o rw,noatime,cache=32
        findmnt -n -o SOURCE,FSTYPE,VFS-OPTIONS --mountpoint "$PWD/mnt"
        echo here > mnt/f
        umount mnt
        ls mnt
        status mount -t fuse "$ROOT/dfs.py#$SOURCE" mnt -o nosuch
        """,
        tmp_path,
        source,
    )
    assert said[0].split() == [source, "fuse.dfs", "rw,noatime"]
    assert said[1] == "1 mount.dfs: -o nosuch: no such option"
    with HttpNameNode(cluster.url) as tree:
        assert tree.cat("/f") == b"here\n"


def test_fstab(script: list[str], cluster: Cluster, tmp_path: Path) -> None:
    source = f"http://127.0.0.1:{cluster.namenode.port}/"
    said = in_namespace(
        script,
        """
        echo "$SOURCE $PWD/mnt dfs defaults,ro,nofail,user,noauto,timeout=5 0 0" > fstab
        mount --fstab fstab "$PWD/mnt"
        findmnt -n -o SOURCE --mountpoint "$PWD/mnt"
        sed -i s/noauto,// fstab
        mount --fstab fstab --all
        grep -c " $PWD/mnt " /proc/self/mountinfo
        umount mnt
        """,
        tmp_path,
        source,
    )
    assert said == [source, "1"]


def test_fstab_names_the_ca_of_a_cluster_that_speaks_https(script: list[str], tmp_path: Path) -> None:
    (tmp_path / "tls").mkdir()
    with running(TlsCluster(tmp_path / "tls", 1)) as cluster, HttpNameNode(cluster.url) as tree:
        tree.mkdir("/part")
        said = in_namespace(
            script,
            """
            unset DFS_TLS_CA
            echo "$SOURCE/part $PWD/mnt dfs tls_ca=$PWD/tls/ca/ca.crt 0 0" > fstab
            mount --fstab fstab "$PWD/mnt"
            echo here > mnt/f
            umount mnt
            status mount -t dfs -o tls_ca=tls/ca/ca.key $SOURCE mnt
            status mount -t dfs https://$SOURCE mnt
            """,
            tmp_path,
            f"127.0.0.1:{cluster.namenode.port}",
        )
        assert tree.cat("/part/f") == b"here\n"
    assert said[0].startswith("1 ")
    assert "ca.key" in said[0]
    assert said[1].startswith("32 ")
    assert "not signed by a CA that the system trusts" in said[1]


def test_a_directory_of_the_tree_alone(script: list[str], cluster: Cluster, tmp_path: Path) -> None:
    source = f"127.0.0.1:{cluster.namenode.port}"
    with HttpNameNode(cluster.url) as tree:
        tree.mkdir("/part/below", parents=True)
        tree.symlink("/etc", "/part/link")
    said = in_namespace(
        script,
        """
        mount -t dfs $SOURCE/part mnt
        findmnt -n -o SOURCE,FSROOT --mountpoint "$PWD/mnt"
        echo here > mnt/below/f
        ls mnt mnt/..  | grep -c below
        grep -c " $PWD/mnt " /proc/self/mountinfo
        umount mnt
        ls mnt
        status mount -t dfs $SOURCE/part/link mnt
        """,
        tmp_path,
        source,
    )
    assert [" ".join(line.split()) for line in said[:3]] == [f"{source}/part /", "1", "1"]
    assert said[3].startswith("32 ")
    assert "symbolic link" in said[3]
    with HttpNameNode(cluster.url) as tree:
        assert tree.cat("/part/below/f") == b"here\n"


def test_failures_have_the_statuses_of_mount(script: list[str], cluster: Cluster, tmp_path: Path) -> None:
    said = in_namespace(
        script,
        """
        status mount -t dfs -o nosuch $SOURCE mnt
        status mount -t dfs 127.0.0.1:1 mnt
        status mount -t dfs $SOURCE/no/such mnt
        ! mountpoint -q mnt
        status new/sbin/mount.dfs $SOURCE mnt -o remount,ro
        mount -t dfs $SOURCE mnt
        status new/sbin/mount.dfs $SOURCE mnt
        """,
        tmp_path,
        f"127.0.0.1:{cluster.namenode.port}",
    )
    assert [line.partition(" ")[0] for line in said] == ["1", "32", "32", "32", "32"]
    for line, word in zip(
        said, ("nosuch", "127.0.0.1", "no directory /no/such", "not a DFS mount", "already"), strict=True
    ):
        assert word in line


def test_what_is_installed_is_uninstalled(tmp_path: Path) -> None:
    for target in ("install", "uninstall"):
        run(["make", "-s", "-C", str(ROOT), target, f"DESTDIR={tmp_path}", "PREFIX=/opt"])
        files = sorted(str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*") if not path.is_dir())
        installed = [
            "opt/bin/dfs", "opt/share/bash-completion/completions/dfs", "opt/share/fish/vendor_completions.d/dfs.fish",
            "opt/share/man/man1/dfs.1", "opt/share/zsh/site-functions/_dfs", "sbin/mount.dfs", "sbin/mount.fuse.dfs",
            "sbin/umount.dfs", "sbin/umount.fuse.dfs",
        ]  # fmt: skip
        assert files == (installed if target == "install" else [])
        if target == "install":
            assert attempt([str(tmp_path / "sbin/mount.dfs"), "--help"]).returncode == 0
