"""`.snapshots` on real mounts."""

from __future__ import annotations

import os
import random
import subprocess
import sys

import pytest
import requests

from dfslib.cli.main import main
from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.real_cluster import wait_until
from tests.deadline import DEADLINE_S
from tests.mount.linux_calls import calls
from tests.mount.real_mount import attempt, run
from tests.mount.test_passthrough import open_until_copied, read_alone
from tests.suites import require

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
TREE = """
mkdir -p t/sub/deep t/empty; cd t
echo small > small; head -c 3000000 /dev/urandom > sub/large; cp /bin/echo program
ln small sub/hard; ln -s ../small sub/link; mkfifo fifo
truncate -s 8M holes; echo data | dd of=holes bs=1M seek=4 conv=notrunc status=none
touch -d 2020-01-01 small
"""


@pytest.fixture
def dfs(cluster):
    with HttpNameNode(cluster.url) as client:
        yield client


def snapshot_of_tree(dfs, folder, tmp_path):
    """Make TREE, copy it to `tmp_path`, take the snapshot `s`, and then destroy the live tree."""
    run(f"{TREE} cp -a . {tmp_path}/t", folder)
    dfs.create_snapshot(f"/{folder.name}", "s")
    run("echo changed > t/small; echo x | dd of=t/sub/large conv=notrunc status=none; rm -r t", folder)
    return folder / ".snapshots/s/t"


def test_a_snapshot_reads_like_the_tree_that_it_was_taken_of(dfs, folder, other_mount, tmp_path):
    require("rsync")
    old = snapshot_of_tree(dfs, folder, tmp_path)
    for tree in (old, other_mount.path / folder.name / ".snapshots/s/t"):
        assert run(f"rsync -naHci --delete {tree}/ {tmp_path}/t/") == ""
        code = """
            import fcntl, mmap
            small, holes = os.open("sub/link", os.O_RDONLY), os.open("holes", os.O_RDONLY)
            fcntl.lockf(small, fcntl.LOCK_SH); fcntl.flock(holes, fcntl.LOCK_SH); os.fsync(small)
            print(mmap.mmap(small, 0, prot=mmap.PROT_READ)[:].decode())
            print(os.lseek(holes, 0, os.SEEK_DATA), os.lseek(holes, 0, os.SEEK_HOLE))
        """
        assert calls(code, tree) == ["small", str(4 << 20), "0"]
        assert run("./program runs; cd sub/deep; pwd -P", tree).split() == ["runs", f"{tree}/sub/deep"]
        run("df . > /dev/null", tree)
    assert run("ls -A; find .", folder) == ".\n"


def test_undelete_of_a_local_path_names_the_path_in_dfs(cluster, folder, capfd):
    assert main(["--url", cluster.url, "undelete", str(folder / "gone")]) == 1
    assert capfd.readouterr().err.endswith(f"it is /{folder.name}/gone\n")


@as_root
def test_acls_and_attributes_are_kept_and_enforced(dfs, cluster, make_mount):
    require("setfacl")
    top = make_mount(cluster.url, "-o", "allow_other").path / "acls"
    run(f"mkdir {top}; cd {top}; echo secret > f; chmod 600 f; setfacl -m u:1234:r f; setfattr -n user.a -v old f")
    dfs.create_snapshot("/acls", "s")
    run("setfacl -b f; chmod 644 f; setfattr -n user.a -v new f", top)
    code = """
        print(os.getxattr(".snapshots/s/f", "user.a").decode(), *sorted(os.listxattr(".snapshots/s/f")))
        for uid in (1234, 1235):
            os.seteuid(0); os.setgroups([]); os.setegid(uid); os.seteuid(uid)
            print(error_of(open, ".snapshots/s/f"))
    """
    assert calls(code, top) == ["old", "system.posix_acl_access", "user.a", "ok", "EACCES"]


@pytest.mark.parametrize("binding", ["linux", "fusepy"])
def test_every_change_fails_at_once(dfs, cluster, make_mount, binding):
    mount = make_mount(cluster.url, "--binding", binding)
    top = mount.path / f"changes-{binding}"
    run(f"mkdir -p {top}/d; echo old > {top}/f")
    dfs.create_snapshot(f"/{top.name}", "s")
    code = """
        os.chdir(".snapshots/s")
        for call, *arguments in [
            (os.open, "f", os.O_WRONLY), (os.open, "f", os.O_RDWR), (os.open, "f", os.O_RDONLY | os.O_TRUNC),
            (os.open, "new", os.O_CREAT), (os.truncate, "f", 0), (os.chmod, "f", 0o600), (os.chown, "f", 0, -1),
            (os.utime, "f"), (os.setxattr, "f", "user.a", b""), (os.removexattr, "f", "user.a"), (os.mkdir, "new"),
            (os.mkfifo, "new"), (os.symlink, "f", "new"), (os.link, "f", "new"), (os.rename, "f", "new"),
            (os.unlink, "f"), (os.rmdir, "d"), (os.chmod, "..", 0o777), (os.link, "../../f", "new"),
            (os.rmdir, "../../.snapshots"), (os.rename, "../../.snapshots", "../../new"),
        ]:
            assert error_of(call, *arguments) == "EROFS", (call, arguments, error_of(call, *arguments))
        print(error_of(os.link, "f", "../../new"), error_of(os.rename, "f", "../../new"))
        print(error_of(os.rename, "../../f", "new"), error_of(os.mkdir, "../../.snapshots"))
        print(open("f").read(), *sorted(os.listdir(".")), *{"s"} & {*os.listdir("..")})
    """
    assert calls(code, top) == ["EXDEV", "EXDEV", "EXDEV", "EEXIST", "old", "d", "f", "s"]
    assert mount.stop() == 0


@pytest.mark.parametrize("binding", ["linux", "fusepy"])
def test_creating_deleting_and_purging_show_at_once(dfs, cluster, make_mount, binding):
    top = make_mount(cluster.url, "--binding", binding).path / f"at-once-{binding}"
    path, sub = f"/{top.name}", top / "sub"
    run(f"mkdir -p {sub}; cd {sub}; echo one > f; echo secret > key; ls; test ! -e .snapshots")
    dfs.create_snapshot(path, "s")
    assert run("ls -I 'auto-*' .snapshots; cat .snapshots/s/*; echo two > f; test ! -e .snapshots/t", sub).split() == [
        "s", "one", "secret",
    ]  # fmt: skip
    dfs.create_snapshot(path, "t")
    assert run("ls -I 'auto-*' .snapshots; cat .snapshots/[ts]/f", sub).split() == ["s", "t", "one", "two"]
    dfs.create_snapshot(f"{path}/sub", "s")
    assert run("cat .snapshots/s/*", sub).split() == ["two", "secret"]
    dfs.purge(f"{path}/sub/key")
    assert run("test ! -e .snapshots/s/key; ls .snapshots/s; cat .snapshots/t/f", sub).split() == ["f", "two"]
    dfs.delete_snapshot(path, "t")
    run("test ! -e .snapshots/t/f; test ! -e .snapshots/t", sub)


def test_what_is_open_in_a_deleted_snapshot_fails(dfs, cluster, folder, tmp_path):
    code = f"""
        from dfslib.client.namenode import HttpNameNode
        file, directory = os.open("sub/large", os.O_RDONLY), os.open("sub", os.O_RDONLY)
        os.read(file, 1)
        HttpNameNode("{cluster.url}").delete_snapshot("/{folder.name}", "s")
        print(error_of(os.pread, file, 1, 2_900_000), error_of(os.listdir, "."), error_of(open, "small"))
    """
    assert calls(code, snapshot_of_tree(dfs, folder, tmp_path)) == ["ESTALE", "ESTALE", "ENOENT"]


def test_a_new_directory_can_get_a_stored_entry(dfs, folder, other_mount):
    dfs.create_snapshot(f"/{folder.name}", "s")
    run("mkdir new new/.snapshots; echo stored > new/.snapshots/f; ls .snapshots/s; cp -a new copy", folder)
    run("mv -T copy/.snapshots .snapshots", folder)
    dfs.create_snapshot(f"/{folder.name}", "t")
    for top in (folder, other_mount.path / folder.name):
        assert run("cat new/.snapshots/* .snapshots/*; ls -A new", top).split() == ["stored", "stored", ".snapshots"]
    assert run("rm -r .snapshots; ls -I 'auto-*' .snapshots", folder).split() == ["s", "t"]


def test_a_snapshot_has_every_file_that_was_closed_before(dfs, cluster, folder, other_mount):
    code = f"""
        from dfslib.client.namenode import HttpNameNode
        dfs, written = HttpNameNode("{cluster.url}"), {{}}
        for turn in range(6):
            top = ["{folder}", "{other_mount.path / folder.name}"][turn % 2]
            os.makedirs(f"{{top}}/{{turn}}/a/b")
            for number, size in enumerate([10, 70_000, 2_000_000, 900_000, 0, 100] * 3):
                name = f"{{turn}}/a/b/{{number}}"
                written[name] = os.urandom(size)
                with open(f"{{top}}/{{name}}", "wb") as file: file.write(written[name])
            dfs.create_snapshot("/{folder.name}" + ["", f"/{{turn}}", f"/{{turn}}/a/b"][turn % 3], f"s{{turn}}")
            for name in filter(lambda name: name.startswith(str(turn)), written):
                with open(f"{{turn}}/a/b/.snapshots/s{{turn}}/{{os.path.basename(name)}}", "rb") as file:
                    assert file.read() == written[name], name
        print(len(written))
    """
    assert calls(code, folder) == ["108"]


def test_copies_share_blocks(dfs, mount, folder, tmp_path):
    require("rsync")
    old = snapshot_of_tree(dfs, folder, tmp_path)
    before = mount.bytes_given()
    run(f"cp -a {old} restored; cp --reflink=auto {old}/sub/large restored/again; sync restored/again", folder)
    assert mount.bytes_given() - before < 1_000_000
    dfs.delete_snapshot(f"/{folder.name}", "s")
    run(f"cmp restored/again {tmp_path}/t/sub/large", folder)
    assert run(f"rsync -naHci --exclude again -O restored/ {tmp_path}/t/", folder) == ""


def test_an_open_file_survives_moved_blocks_and_a_restart(make_cluster, make_mount):
    cluster = make_cluster(1, DFS_GARBAGE_DELAY="0.1", DFS_AUTO_SNAPSHOTS="false")
    mount = make_mount(cluster.url)
    data = random.Random(1).randbytes(3 << 20)
    with HttpNameNode(cluster.url) as dfs:
        dfs.tee("/f", data * 4)
        run(f"truncate -s {len(data)} f", mount.path)  # so that the block is mostly unused, and will be rewritten
        (block,) = cluster.folder.glob("data1/blocks/*/*")
        dfs.create_snapshot("/", "s")
        code = "import os; f = os.open('f', 0); print(flush=True)\n"
        code += "for at in (0, 2 << 20): input(); print(os.pread(f, 1 << 20, at).hex(), flush=True)"
        reader = subprocess.Popen(
            [sys.executable, "-c", code], cwd=mount.path / ".snapshots/s", stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert reader.stdout.readline() == b"\n"
        run("rm f", mount.path)
        wait_until(lambda: not block.exists(), "the block rewritten")
        assert reader.poll() is None
        reader.stdin.write(b"\n")
        reader.stdin.flush()
        assert bytes.fromhex(reader.stdout.readline().decode()) == data[: 1 << 20]
        cluster.namenode.kill()
        cluster.namenode.start()
        cluster.wait_alive()
        assert bytes.fromhex(reader.communicate(b"\n", DEADLINE_S)[0].decode()) == data[-1 << 20 :]


@as_root
def test_file_handles_survive_a_new_mount(dfs, cluster, folder, make_mount, tmp_path):
    old = snapshot_of_tree(dfs, folder, tmp_path)
    file, directory = calls("print(handle_of('small'), handle_of('sub/deep'))", old)
    fresh = make_mount(cluster.url).path
    code = f"print(read_handle('{file}')); os.chdir(open_handle('{directory}')); print(os.getcwd())"
    assert calls(code, fresh) == ["small", f"{fresh}/{folder.name}/.snapshots/s/t/sub/deep"]
    dfs.delete_snapshot(f"/{folder.name}", "s")
    assert calls(f"print(*(error_of(open_handle, one) for one in {[file, directory]}))", fresh) == ["ESTALE"] * 2


@as_root
def test_subdirectory_mounts(dfs, cluster, folder, make_mount, tmp_path):
    snapshot_of_tree(dfs, folder, tmp_path)
    for subdir, name in (("", ".snapshots/s/t/small"), ("/.snapshots/s/t", "small")):
        narrow = make_mount(cluster.url, "--subdir", f"/{folder.name}{subdir}").path
        wait_until(lambda file=narrow / name: attempt(["cat", str(file)]).stdout == "small\n", "the subdirectory")


@as_root
@pytest.mark.usefixtures("room_for_copies")
def test_passthrough(dfs, cluster, make_mount):
    data = random.Random(2).randbytes(2 << 20)
    requests.put(f"{cluster.url}fs/through", data=data, timeout=DEADLINE_S).raise_for_status()
    dfs.create_snapshot("/", "through")
    dfs.tee("/through", b"new")
    mount = make_mount(cluster.url, "-o", "ro,passthrough")
    open_until_copied(mount, ".snapshots/through/through")
    assert read_alone(mount, ".snapshots/through/through") == data
    dfs.delete_snapshot("/", "through")


def test_scoped_tokens(make_cluster, make_mount, tmp_path):
    cluster, large = make_cluster(1), os.urandom(300_000)
    with administering(cluster) as dfs:
        dfs.mkdir("/home/own", parents=True)
        for path, data in (("/secret", b"secret"), ("/home/own/small", b"small"), ("/home/own/large", large)):
            dfs.tee(path, data)
        dfs.chmod("/secret", 0o600)
        dfs.create_snapshot("/", "s")
        dfs.chmod("/secret", 0o644)
        dfs.rm("/home/own/large")
        (tmp_path / "large").write_bytes(large)
        for name, token in (("path", dfs.create_token("/home/own")), ("uid", dfs.create_token(uid=1234))):
            (tmp_path / name).write_text(token.token)
            top = make_mount(cluster.url, "-o", f"token_file={tmp_path / name}").path
            assert run(f"cd home/own/.snapshots/s; cat small; cmp large {tmp_path}/large", top) == "small"
            assert attempt("cat .snapshots/s/secret", top).stderr.endswith("Permission denied\n")


def test_a_rollback_saves_and_replaces_what_a_mount_has_not_flushed(dfs, folder, tmp_path):
    top = f"/{folder.name}"
    run(f"mkdir -p p/kept/deep; echo old > p/kept/deep/f; echo old > p/g; cp -a p {tmp_path}", folder)
    dfs.set_quota(f"{top}/p", 1 << 20)
    dfs.create_snapshot(f"{top}/p", "s")
    for _ in range(3):
        run("mkdir -p p/new/deep; echo new | tee p/new/deep/f p/kept/deep/f p/kept/deep/more; rm p/g", folder)
        saved = dfs.rollback(f"{top}/p", "s").saved_as
        assert run(f"diff -r p {tmp_path}/p", folder) == ""
        assert run(f"cd p/.snapshots/{saved}; cat new/deep/f kept/deep/*", folder) == "new\n" * 3
    assert "not permitted" in run("rm -r p 2>&1 || true", folder)
    dfs.rollback(f"{top}/p", "s")
    assert run(f"diff -r p {tmp_path}/p", folder) == ""
    for snapshot in dfs.snapshots(f"{top}/p"):
        if snapshot.kind == "named":
            dfs.delete_snapshot(f"{top}/p", snapshot.name)
