"""ACLs and file capabilities over HTTP. tests/mount/test_acls.py compares the rules with the kernel's."""

import errno

import pytest
import requests

from dfslib.client.namenode import HttpNameNode
from tests.acls import ACCESS, CAPABILITY, DEFAULT, NET_RAW, acl_value
from tests.cluster.harness.admin_token import administering

TEAM = acl_value("u::rwx,u:1000:rwx,g::r-x,m::rwx,o::---")
TEAM_FILE = acl_value("u::rw-,u:1000:rwx,g::r-x,m::rw-,o::---")


@pytest.fixture(scope="module")
def admin(cluster):
    with administering(cluster) as dfs:
        yield dfs


@pytest.fixture(scope="module")
def token(admin):
    return admin.create_token(uid=1000).token


@pytest.fixture
def ann(cluster, token):
    with HttpNameNode(cluster.url, token=token) as dfs:
        yield dfs


@pytest.fixture
def team(admin, request):
    """A directory of root's that uid 1000 may use only through its ACLs."""
    path = f"/{request.node.name}"
    admin.mkdir(path)
    for name in (ACCESS, DEFAULT):
        admin.setxattr(path, name, TEAM)
    return path


def test_new_entries_inherit_the_default_acl_instead_of_the_umask(admin, ann, team):
    admin.makedirs(f"{team}/a/b")
    admin.write_bytes(f"{team}/a/b/put", b"x")
    admin.touch(f"{team}/a/touched")
    ann.append(f"{team}/a/b/appended", b"x")
    assert admin.getxattr(f"{team}/a/b", ACCESS) == admin.getxattr(f"{team}/a/b", DEFAULT) == TEAM
    for path in ("a/b/put", "a/touched", "a/b/appended"):
        assert admin.getxattr(f"{team}/{path}", ACCESS) == TEAM_FILE
        ann.write_bytes(f"{team}/{path}", b"hers")


@pytest.mark.parametrize("size", [10, 300_000, 70 << 20])
def test_put_limits_the_mode_as_cp_does_unless_it_preserves_it(size, admin, team, tmp_path):
    with (tmp_path / "f").open("wb") as file:
        file.truncate(size)
    (tmp_path / "f").chmod(0o666)
    admin.put(tmp_path / "f", f"{team}/plain")
    admin.put(tmp_path / "f", f"{team}/preserved", preserve=True)
    assert admin.getxattr(f"{team}/plain", ACCESS) == TEAM_FILE
    assert admin.stat(f"{team}/preserved").mode == 0o666


def test_a_umask_needs_a_mode(cluster, token, team):
    headers = {"Authorization": f"Bearer {token}"}
    assert requests.put(f"{cluster.url}fs{team}/f?umask=22", b"", headers=headers).status_code == 400


def test_chmod_sets_the_mask_and_a_copy_keeps_the_acl(admin, ann, team):
    admin.write_bytes(f"{team}/f", b"x")
    admin.chmod(f"{team}/f", 0o640)
    admin.cp(f"{team}/f", "/copy")
    for path in (f"{team}/f", "/copy"):
        assert admin.getxattr(path, ACCESS) == acl_value("u::rw-,u:1000:rwx,g::r-x,m::r--,o::---")
        assert ann.read_bytes(path) == b"x"
        with pytest.raises(PermissionError):
            ann.append(path, b"y")


def test_a_user_cannot_change_others_acls_or_grant_capabilities(admin, ann, team):
    admin.write_bytes(f"{team}/roots", b"x")
    admin.setxattr(f"{team}/roots", CAPABILITY, NET_RAW)
    ann.cp(f"{team}/roots", f"{team}/hers")
    assert admin.listxattr(f"{team}/hers") == [ACCESS]
    for call, *arguments in (
        (ann.setxattr, f"{team}/roots", ACCESS, TEAM),
        (ann.removexattr, f"{team}/roots", ACCESS),
        (ann.removexattr, team, DEFAULT),
        (ann.setxattr, f"{team}/hers", CAPABILITY, NET_RAW),
    ):
        with pytest.raises(PermissionError):
            call(*arguments)
    ann.setxattr(f"{team}/hers", ACCESS, TEAM)
    assert admin.stat(f"{team}/hers").mode == 0o770


def test_a_new_content_or_owner_drops_capabilities(admin, ann, team):
    path = f"{team}/f"
    admin.write_bytes(f"{team}/other", b"other")
    admin.write_bytes(path, b"program")
    for call, *arguments in (
        (ann.write_bytes, path, b"hers"),
        (ann.append, path, b"more"),
        (admin.truncate, path, 1),
        (ann.cp, f"{team}/other", path),
        (admin.chown, path, 7, 7),
    ):
        admin.setxattr(path, CAPABILITY, NET_RAW)
        admin.chmod(path, 0o770)
        assert admin.getxattr(path, CAPABILITY) == NET_RAW
        call(*arguments)
        assert admin.listxattr(path) == [ACCESS], call


def test_malformed_values_change_nothing(admin, team):
    path = f"{team}/f"
    admin.touch(path)
    many = ",".join(f"u:{uid}:r--" for uid in range(1, 126))
    for name, value, code in (
        (ACCESS, b"u::rwx,g::r-x,o::---", errno.EINVAL),
        (ACCESS, TEAM[:-1], errno.EINVAL),
        (ACCESS, acl_value("u::rwx,u:5:r--,g::r--,o::---"), errno.EINVAL),
        (ACCESS, acl_value("g::r--,u::rwx,o::---"), errno.EINVAL),
        (ACCESS, TEAM[:6] + b"\x08" + TEAM[7:], errno.EINVAL),
        (ACCESS, acl_value(f"u::rwx,{many},g::r--,m::r--,o::---"), errno.ENOSPC),
        (DEFAULT, TEAM, errno.EACCES),
        (CAPABILITY, NET_RAW[:-1], errno.EINVAL),
        (CAPABILITY, b"", errno.EINVAL),
    ):
        with pytest.raises(OSError, match=rf"Errno {code}\b"):
            admin.setxattr(path, name, value)
    assert {name: admin.getxattr(path, name) for name in admin.listxattr(path)} == {ACCESS: TEAM_FILE}
