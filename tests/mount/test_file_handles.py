"""File handles (open_by_handle_at(2)), with which an NFS server refers to files across restarts."""

from __future__ import annotations

import os

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import administering
from tests.mount.linux_calls import calls
from tests.mount.real_mount import require_fuse, run

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="opening a handle needs CAP_DAC_READ_SEARCH")


def handles(directory, *paths):
    return calls(f"print(*map(handle_of, {paths}))", directory)


def errors(directory, *some):
    return calls(f"print(*(error_of(open_handle, one) for one in {some}))", directory)


@pytest.mark.parametrize("minor", ["31", "45"])
def test_handles_survive_a_restart_and_renames(cluster, make_mount, monkeypatch, minor):
    monkeypatch.setenv("DFS_FUSE_MINOR", minor)
    mount = make_mount(cluster.url)
    run(f"mkdir -p {minor}/a/b/c; cd {minor}; echo one > a/b/c/f; ln -s target a/link; sync {mount.path}", mount.path)
    file, directory, link = handles(mount.path / minor, "a/b/c/f", "a/b/c", "a/link")
    mount.kill()
    with HttpNameNode(cluster.url) as dfs:
        dfs.mv(f"/{minor}/a/b", f"/{minor}/moved")
    mount.start()
    code = f"""
        with open(open_handle("{file}", os.O_WRONLY | os.O_APPEND), "w") as out: out.write("two")
        print(read_handle("{file}"), os.readlink("", dir_fd=open_handle("{link}", os.O_PATH)))
        os.chdir(open_handle("{directory}")); os.mkdir("new")
        print(os.getcwd(), *sorted(os.listdir(".")), handle_of("f"))
    """
    assert calls(code, mount.path) == ["one", "two", "target", f"{mount.path}/{minor}/moved/c", "f", "new", file]


def test_a_handle_shows_what_another_host_has_not_flushed_yet(folder, other_mount):
    code = f"""
        os.chdir("{other_mount.path}")
        for turn in range(5):
            os.mkdir(directory := f"{folder}/{{turn}}")
            for name in range(20):  # until the directory is leased
                with open(path := f"{{directory}}/{{name}}", "w") as file: file.write("first")
            handle = handle_of(path)
            print(read_handle(handle))
            with open(path, "w") as file: file.write("second")
            print(read_handle(handle))
    """
    assert calls(code, folder) == ["first", "second"] * 5


def test_handles_of_removed_files_are_stale(cluster, folder, make_mount):
    run("mkdir -p empty tree/below; touch file replaced new open", folder)
    removed = handles(folder, "empty", "tree/below", "file", "replaced")
    run("rmdir empty; rm file; mv new replaced; touch file; sync .", folder)
    with HttpNameNode(cluster.url) as dfs:
        dfs.rm(f"/{folder.name}/tree", recursive=True)
    assert errors(make_mount(cluster.url).path, *removed) == ["ESTALE"] * 4
    assert errors(folder, *removed[::2]) == ["ESTALE"] * 2


def test_a_removed_file_is_stale_elsewhere_while_it_is_open(folder, other_mount):
    code = f"""
        with open("f", "w") as file:
            handle = handle_of("f"); os.unlink("f"); os.fsync(file.fileno())
            os.chdir("{other_mount.path}"); print(error_of(open_handle, handle, os.O_PATH))
    """
    assert calls(code, folder) == ["ESTALE"]


def test_a_handle_of_another_cluster_is_stale(make_cluster, make_mount):
    one, other = (make_mount(make_cluster(1).url, "-o", "meta=sync").path for _ in range(2))
    assert run("touch f; stat -c %i f", one) == run("touch f; stat -c %i f", other)
    assert errors(other, *handles(one, "f")) == ["ESTALE"]


def test_an_outage_does_not_make_a_handle_stale(make_cluster, make_mount):
    cluster = make_cluster(1)
    first, second = make_mount(cluster.url, "-o", "meta=sync").path, make_mount(cluster.url, "-o", "timeout=1").path
    run("touch f; stat .", first)
    (handle,) = handles(first, "f")
    code = f"""
        import signal
        os.kill({cluster.namenode.pid}, signal.SIGSTOP)
        try: print(error_of(open_handle, "{handle}"))
        finally: os.kill({cluster.namenode.pid}, signal.SIGCONT)
    """
    assert calls(code, second) == ["ENOMEM"]


def test_a_handle_does_not_lead_out_of_a_tokens_directory(make_cluster, make_mount, tmp_path):
    cluster = make_cluster(1)
    with administering(cluster) as dfs:
        (tmp_path / "all").write_text(dfs.create_token().token)
        (tmp_path / "scoped").write_text(dfs.create_token("/in").token)
    whole = make_mount(cluster.url, "-o", f"token_file={tmp_path}/all,meta=sync").path
    run("mkdir -p in/d out; echo inside > in/f; echo outside > out/f", whole)
    directory, file, *outside = handles(whole, "in/d", "in/f", "out", "out/f")
    scoped = make_mount(cluster.url, "-o", f"token_file={tmp_path}/scoped").path
    assert errors(scoped, directory, *outside) == ["ok", "ESTALE", "ESTALE"]
    assert calls(f"os.stat('in/f'); print(read_handle('{file}'))", scoped) == ["inside"]
    run("mv in/f in/d out/", whole)
    assert errors(scoped, directory, file) == ["ESTALE"] * 2


@pytest.mark.parametrize("minor", ["31", "45"])
def test_a_handle_does_not_lead_out_of_a_mounted_subdirectory(cluster, mount, folder, make_mount, monkeypatch, minor):
    run("mkdir -p top/inside beside; echo content | tee top/inside/f beside/f; sync .", folder)
    top, *outside = handles(folder, str(mount.path), ".", "top", "beside", "beside/f")
    monkeypatch.setenv("DFS_FUSE_MINOR", minor)
    narrow = make_mount(cluster.url, "--subdir", f"/{folder.name}/top/inside").path
    assert run("cat f", narrow) == "content\n"
    assert errors(narrow, *outside) == ["ESTALE"] * 4
    if errors(narrow, top) != ["ESTALE"]:  # before Linux 6.9, the handle of a mount's root opens the root of any other
        assert calls(f"print(*os.listdir(open_handle('{top}')))", narrow) == ["f"]
    assert run("mkdir new; sync -f .; ls", narrow).split() == ["f", "new"]


def test_nohandles(cluster, folder, make_mount):
    without = make_mount(cluster.url, "-o", "nohandles")
    run("touch f; sync .", folder)
    assert errors(without.path, *handles(folder, "f")) == ["ESTALE"]
    require_fuse(without, 40)
    assert calls("print(error_of(handle_of, '.'))", without.path) == ["ENOTSUP"]
