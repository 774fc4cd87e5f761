"""chattr(1) and lsattr(1) on a mount."""

from __future__ import annotations

import os

import pytest

from tests.cluster.harness.admin_token import administering
from tests.mount.linux_calls import calls
from tests.mount.real_mount import attempt, require_fuse, run

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="chattr +i needs CAP_LINUX_IMMUTABLE")


@pytest.fixture(autouse=True)
def _kernel(mount):
    require_fuse(mount, 34)


def flags(name, directory):
    return run(["lsattr", "-d", name], directory).split()[0].replace("-", "")


def refusal(command, directory):
    done = attempt(command, directory, LC_ALL="C")
    assert done.returncode != 0, command
    return done.stderr


def test_the_flag_protects_a_file_on_every_mount(folder, other_mount):
    there = other_mount.path / folder.name
    before = run("echo one > f; stat -c %z f", folder)
    assert flags("f", folder) == flags(".", folder) == ""
    assert run("chattr +i f; stat -c %z f", folder) != before
    for place in (folder, there):
        assert flags("f", place) == "i"
        for command in ("echo two >> f", "rm -f f", "mv f g", "ln f g", "chmod 600 f", "truncate -s 0 f"):
            assert "Operation not permitted" in refusal(command, place)
    run("chattr -i f", there)
    assert flags("f", folder) == ""
    assert run("echo two >> f; cat f; rm f", folder) == "one\ntwo\n"


def test_buffered_writes_are_committed_before_the_flag_is_set(folder, other_mount):
    code = """
        import fcntl, struct
        FS_IOC_FSSETXATTR, FS_XFLAG_IMMUTABLE = 0x401C5820, 8
        file = os.open("f", os.O_CREAT | os.O_WRONLY); os.write(file, b"content")
        fcntl.ioctl(file, FS_IOC_FSSETXATTR, struct.pack("I24x", FS_XFLAG_IMMUTABLE))
        os.close(file)
    """
    calls(code, folder)
    there = other_mount.path / folder.name
    assert (run("cat f", there), flags("f", there)) == ("content", "i")


def test_lsattr_works_right_after_another_host_renamed_the_file(folder, other_mount):
    there = other_mount.path / folder.name
    run("mkdir d0; touch d0/f; chattr +i d0/f", folder)
    for turn in range(5):
        shown = run(f"cat d{turn}/f; mv {there}/d{turn} {there}/d{turn + 1}; lsattr d{turn + 1}/f", folder)
        assert shown.split()[0].strip("-") == "i"


def test_what_is_refused(mount, folder, exporter):
    run("touch f; chown 7 f", folder)
    assert "not supported" in refusal("chattr +a f", folder)
    assert "not supported" in refusal("chattr +iA f", folder)
    assert "Invalid argument" in refusal("chattr +i .", folder)
    assert "not permitted" in refusal("setpriv --reuid 7 --regid 7 --clear-groups chattr +i f", folder)
    assert flags("f", folder) == ""
    assert calls(
        "import termios, fcntl; print(error_of(fcntl.ioctl, open('f'), termios.TCGETS, bytes(64)))", folder
    ) == ["ENOTTY"]
    assert "not supported" in refusal("touch f; lsattr f; chattr +i f", mount.path / "alice")


def test_tokens(make_cluster, make_mount, tmp_path):
    cluster = make_cluster(1)
    with administering(cluster) as dfs:
        dfs.chmod("/", 0o777)
        (tmp_path / "user").write_text(dfs.create_token(uid=7, gid=7).token)
        (tmp_path / "writer").write_text(dfs.create_token().token)
    user, writer = (make_mount(cluster.url, "-o", f"token_file={tmp_path}/{one}").path for one in ("user", "writer"))
    assert "not permitted" in refusal("touch f; chattr +i f", user)
    run("chattr +i f", writer)
    for place in (user, writer):  # only an admin token can clear it
        assert "not permitted" in refusal("chattr -i f", place)
        assert flags("f", place) == "i"
