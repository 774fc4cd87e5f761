"""A user's mount follows changes of the user's groups, also for open files and the kernel's caches."""

from __future__ import annotations

import os
import pwd
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
import requests

from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.plain_http import address_of
from tests.cluster.harness.real_cluster import MakeCluster, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import MakeMount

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
