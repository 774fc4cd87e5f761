"""`dist/dfs`, the one executable: small, quick, and whole without a Python beside it."""

from __future__ import annotations

import os
import re
import resource
import shutil
import subprocess
from pathlib import Path

import pytest

from dfs import HttpNameNode
from dfslib.version import VERSION
from dfslib.wire import routes
from tests.cluster.harness.complaints import complaints
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import ROOT, MakeCluster, free_ports, wait_until
from tests.cluster.harness.s3_gateway import Bucket, running_gateway
from tests.cluster.metadata.test_old_folders import folder, keep, put_back, require, start_all, stop_all, write
from tests.deadline import DEADLINE_S
from tests.standalone.debian_tree import make_tree, run_inside

SIZE_MAX = 60_000_000
START_S = 1.5
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

WORK = """
cd /root
mkfifo said
dfs up --datanodes 2 --port {port} --data var --mount mnt > said 2> errors &
exec 3< said
while read -r line <&3; do
    case $line in mounted:*) break ;; esac
done
export DFS_URL=http://127.0.0.1:{port}/
echo "over HTTP" > file
dfs put file /
cat mnt/file
echo "through the mount" > mnt/other
dfs cat /other
dfs backup --quiet names.backup
dfs ca init --dir ca > nothing
dfs umount mnt
kill $!
wait $!
cat errors
as_daemon="chroot --userspec=1:1 /"
HOME=/nonexistent $as_daemon dfs --version
rm -r /var/cache/dfs
HOME=/nonexistent $as_daemon dfs --version 2>&1 || HOME=/tmp/own $as_daemon dfs --version
"""


def run(*command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = os.environ | variables
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=DEADLINE_S, check=False)


def test_it_is_small_and_starts_at_once(executable: Path) -> None:
    assert executable.stat().st_size <= SIZE_MAX
    assert run(executable, "--version").stdout.startswith("DFS ")
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    assert run(executable, "help", "ls").returncode == 0
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    assert after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime < START_S


@as_root
def test_all_of_it_runs_in_a_debian_without_python(executable: Path, tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    tree.mkdir()
    make_tree(tree)
    assert not list(tree.rglob("*python*"))
    shutil.copy(executable, tree / "usr" / "bin")
    done = run_inside(tree, WORK.format(port=free_ports(3)[0]))
    assert done.returncode == 0, done
    lines = [
        line for line in done.stdout.splitlines() if "the mount is still flushing" not in line
    ]  # on a slow machine
    read, also_read, ready, ctrl_c, shared, *refused, own = lines
    assert (read, also_read) == ("over HTTP", "through the mount")
    assert "are ready at" in ready and "Ctrl-C" in ctrl_c
    assert shared == own == f"DFS {VERSION}", "root has unpacked it for all; without that it is in their homes"
    assert "cannot unpack into /nonexistent/.cache/dfs: set XDG_CACHE_HOME" in refused[-1]
    log = (tree / "root" / "var" / "up.log").read_text()
    assert not complaints(log), log


def test_a_namenode_with_an_old_folder_starts_again_by_itself(executable: Path, make_cluster: MakeCluster) -> None:
    cluster = make_cluster(2, DFS_CHECKPOINT_EVERY="1")
    contents = write(cluster, "before")
    stop_all(cluster)
    keep(cluster)
    for server in cluster.servers:
        server.command_prefix = ["sh", "-c", 'exec "$0" server', str(executable)]  # and not what comes behind it
    start_all(cluster)
    contents |= write(cluster, "after")
    stop_all(cluster)
    put_back(cluster)
    start_all(cluster)
    require(cluster, contents)
    assert list(folder(cluster).glob("outdated-*.checkpoint"))


def test_it_exports_a_folder_and_serves_the_page(executable: Path, make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(1)
    cluster.namenode.stop()
    cluster.namenode.command_prefix = ["sh", "-c", 'exec "$0" server', str(executable)]
    cluster.namenode.start()
    cluster.wait_alive()
    assert b"main.js" in call(cluster.url, "GET", "/", Accept="text/html").body
    for asset in (ROOT / "dfslib/namenode/api/page/assets").glob("*.*s"):  # scripts and styles
        assert call(cluster.url, "GET", f"{routes.PAGE}/{asset.name}").body == asset.read_bytes()
    (own := tmp_path / "own").mkdir()
    (own / "file").write_text("mine")
    command = [str(executable), "export", f"{own}=/alice", f"--port={free_ports(1)[0]}", cluster.url]
    with subprocess.Popen(command, env=os.environ | {"XDG_STATE_HOME": str(tmp_path / "state")}) as exporter:
        try:
            wait_until(
                lambda: run(executable, "--url", cluster.url, "cat", "/alice/file").stdout == "mine", "it is read"
            )
        finally:
            exporter.terminate()


def test_it_imports_a_bucket(executable: Path, make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    with running_gateway(cluster) as gateway, HttpNameNode(cluster.url) as dfs:
        bucket = Bucket.create(gateway, key := dfs.create_s3_key())
        bucket.put("file", b"data")
        done = run(
            executable, "--url", cluster.url, "s3", "import", gateway.url, bucket.name, "--as", "copy",
            AWS_ACCESS_KEY_ID=str(key.access_key), AWS_SECRET_ACCESS_KEY=key.secret_key, NO_PROXY="127.0.0.1",
        )  # fmt: skip
        assert done.returncode == 0, done
        assert dfs.cat("/buckets/copy/file") == b"data"


def test_every_command_is_in_it(executable: Path) -> None:
    load_all = "from dfslib.cli.commands import COMMANDS\nfor command in COMMANDS: command.load()"
    assert run(executable, "-I", "-S", "-c", load_all).stderr == ""


def test_programs_that_it_starts_get_their_own_libraries(executable: Path, make_cluster: MakeCluster) -> None:
    url = make_cluster(1).url
    shown = run(executable, "--url", url, "find", "/", "-exec", "env", ";", LD_LIBRARY_PATH="/mine").stdout.splitlines()
    assert "LD_LIBRARY_PATH=/mine" in shown
    assert not [line for line in shown if line.startswith("_PYI_")]


def test_what_is_inside_is_what_is_locked_and_its_licences_are_shown(executable: Path) -> None:
    shown = run(executable, "--licenses").stdout
    assert shown == (ROOT / "dist" / "LICENSES.txt").read_text()
    names = re.findall(r"^={100}\n(.+)\n={100}\n\n.", shown, re.MULTILINE)
    packages = {
        name.lower().replace("_", "-").replace(" ", "==")
        for name in names
        if not re.match(r"DFS$|Python |.* \(Debian\)$", name)
    }
    locked = "".join((ROOT / "requirements" / f"{name}.lock").read_text() for name in ("runtime", "dist"))
    assert len(packages) > 15
    assert packages <= set(re.findall(r"^\S+==\S+", locked, re.MULTILINE))


def test_two_first_starts_at_once(executable: Path, tmp_path: Path) -> None:
    command = [str(executable), "--version"]
    environment = os.environ | {"XDG_CACHE_HOME": str(tmp_path)}
    started = [subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) for _ in range(2)]
    assert [process.communicate(timeout=DEADLINE_S)[0][:4] for process in started] == [b"DFS "] * 2
    assert len(list((tmp_path / "dfs").iterdir())) == 1


def test_a_download_that_broke_off_is_not_unpacked(executable: Path, tmp_path: Path) -> None:
    broken = tmp_path / "dfs"
    broken.write_bytes(executable.read_bytes()[:-1])
    broken.chmod(0o755)
    done = run(broken, "--version", XDG_CACHE_HOME=str(tmp_path / "cache"))
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == f"dfs: {broken} is damaged: download it again\n"
    assert not (tmp_path / "cache").exists()


@as_root
def test_what_others_could_have_put_there_is_not_run(executable: Path, tmp_path: Path) -> None:
    cache = tmp_path / "cache"
    assert run(executable, "--version", XDG_CACHE_HOME=str(cache)).returncode == 0
    for owner, mode in ((0, 0o757), (0, 0o775), (1, 0o755)):
        os.chown(cache, owner, owner)
        cache.chmod(mode)
        done = run(executable, "--version", XDG_CACHE_HOME=str(cache))
        assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
        assert "other users can modify it" in done.stderr
