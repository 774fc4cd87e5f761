"""Which mounts a volume admits, and what they keep others from doing. The simulator tests what takes time."""

from __future__ import annotations

import asyncio
import errno

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.errors import AccessDenied, NotFound, Unavailable, VolumeFenced, VolumeHeld
from dfslib.model import Rights
from dfslib.wire.session import RENEW
from tests.cluster.harness.volume_mounts import BareMount


def in_use(host):
    return pytest.raises(OSError, match=rf"Errno {errno.EBUSY}\].* in use on {host}")


def expire(dfs, mount):
    """End the mount's session as the grace period does."""
    dfs.evict(f"{mount.host}:{mount.volume}")


@pytest.mark.smoke
def test_second_host_is_refused_until_the_holder_leaves(dfs, hosts, name):
    dfs.create_volume(name)
    holder = hosts.mount(name, "alpha")
    assert holder.directory == dfs.stat(f"/volumes/{name}").ino
    with pytest.raises(VolumeHeld, match=f"in use on alpha.*`dfs volume set {name} --access shared`"):
        hosts.mount(name, "beta")
    hosts.run(holder.call(RENEW))
    assert holder.wanted_by == ["beta"]
    hosts.run(holder.leave())
    assert hosts.mount(name, "beta").generation > holder.generation


def test_one_of_many_racing_hosts_gets_the_volume(cluster, dfs, hosts, name):
    dfs.import_volume(name, f"/{name}")
    hosts.mounts += [BareMount(cluster.url, name, f"host{number}", cluster.admin) for number in range(8)]

    async def race():
        return await asyncio.gather(*(one.join() for one in hosts.mounts), return_exceptions=True)

    assert sorted(type(one).__name__ for one in hosts.run(race())) == ["BareMount"] + ["VolumeHeld"] * 7


def test_access_mode_changes_only_as_far_as_the_writers_allow(dfs, hosts, name):
    dfs.create_volume(name)
    first = hosts.mount(name, "alpha")
    dfs.set_volume(name, access="shared")
    second = hosts.mount(name, "beta")
    with in_use("alpha"):
        dfs.set_volume(name, access="exclusive")
    with in_use("alpha, beta"):
        dfs.set_volume(name, access="ro")
    hosts.run(second.leave())
    dfs.set_volume(name, access="exclusive")
    with pytest.raises(VolumeHeld):
        hosts.mount(name, "beta")
    hosts.run(first.create("still-mine"))


def test_readers_claim_nothing_and_cannot_write(dfs, hosts, name):
    top = dfs.create_volume(name).subdir
    dfs.create_volume(f"{name}-ro", subdir=top, access="ro")
    readers = [hosts.mount(f"{name}-ro", "a"), hosts.mount(name, "b", dfs.create_token(rights="ro").token)]
    hosts.run(hosts.mount(name, "writer").create("f"))
    for reader in readers:
        assert hosts.run(reader.rejoin()).welcome.rights is Rights.READ
        with pytest.raises(AccessDenied):
            hosts.run(reader.create("g"))


def test_overlapping_directories_conflict_after_renames(dfs, hosts, name):
    dfs.makedirs(f"/{name}/a/data/sub")
    dfs.makedirs(f"/{name}/b")
    dfs.create_volume(name, subdir=f"/{name}/a/data")
    hosts.mount(name, "alpha")
    dfs.rename(f"/{name}/a", f"/{name}/b/moved")
    for number, subdir in enumerate(["b", "b/moved/data", "b/moved/data/sub"]):
        dfs.create_volume(f"{name}-{number}", subdir=f"/{name}/{subdir}")
        with pytest.raises(VolumeHeld, match=f"on alpha through the volume {name} "):
            hosts.mount(f"{name}-{number}", "beta")
    dfs.makedirs(f"/{name}/a/data")
    with pytest.raises(VolumeHeld):
        hosts.mount(name, "beta")
    dfs.create_volume(f"{name}-new", subdir=f"/{name}/a/data")
    hosts.mount(f"{name}-new", "beta")


def test_moved_directory_is_not_replaced_by_an_empty_one(dfs, hosts, name):
    top = dfs.create_volume(name).subdir
    dfs.rename(top, f"{top}-moved")
    with pytest.raises(NotFound, match=f"moved or deleted.*`dfs volume rm {name}`"):
        hosts.mount(name)
    assert not dfs.exists(top)
    dfs.rename(f"{top}-moved", top)
    assert hosts.mount(name).directory == dfs.stat(top).ino


def test_expired_holder_resumes_unless_another_host_came(dfs, hosts, name):
    top = dfs.create_volume(name).subdir
    dfs.create_volume(f"{name}-inner", subdir=f"{top}/inner", create=True)
    holder = hosts.mount(name)
    generation = holder.generation
    expire(dfs, holder)
    assert dfs.volume(name).users == ()
    assert hosts.run(holder.rejoin()).generation == generation
    hosts.run(holder.create("f"))
    expire(dfs, holder)
    hosts.run(hosts.mount(f"{name}-inner", "two").leave())
    with pytest.raises(VolumeFenced):
        hosts.run(holder.rejoin())


def test_holder_that_gave_up_its_session_replaces_it(dfs, hosts, name):
    dfs.create_volume(name)
    holder = hosts.mount(name)
    hosts.run(holder.lock(hosts.run(holder.create("f"))))
    holder.session = ""
    hosts.run(holder.rejoin())
    hosts.run(holder.lock(hosts.run(holder.create("f"))))
    assert len(dfs.volume(name).users) == 1


def test_takeover_fences_the_holder_and_frees_its_locks(dfs, hosts, name):
    dfs.create_volume(name)
    old = hosts.mount(name, "alpha")
    file = hosts.run(old.create("db"))
    hosts.run(old.lock(file))
    assert dfs.take_over_volume(name) == ["alpha"]
    with pytest.raises(Unavailable):
        hosts.run(old.create("late"))
    with pytest.raises(VolumeFenced):
        hosts.run(old.rejoin())
    new = hosts.mount(name, "beta")
    hosts.run(new.lock(hosts.run(new.create("db"))))
    assert [str(one) for one in dfs.ls(f"/volumes/{name}")] == ["db"]


def test_takeover_of_one_host_leaves_the_others(dfs, hosts, name):
    dfs.create_volume(name, access="shared")
    hosts.mount(name, "alpha")
    staying = hosts.mount(name, "beta")
    assert dfs.take_over_volume(name, host="alpha") == ["alpha"]
    hosts.run(staying.create("f"))


@pytest.mark.parametrize("access", ["exclusive", "shared", "ro"])
def test_volume_in_use_is_neither_removed_nor_rolled_back(dfs, hosts, name, access):
    top = f"/{name}/volume"
    dfs.makedirs(f"{top}/inside")
    dfs.create_volume(name, subdir=top, access=access)
    dfs.create_snapshot(f"/{name}", "v1")
    dfs.write_bytes(f"{top}/inside/new", b"rows")
    mount = hosts.mount(name, "alpha")
    for refused in (
        lambda: dfs.remove_volume(name),
        lambda: dfs.remove_volume(name, data=True),
        lambda: dfs.rollback_volume(name, "v1"),
        lambda: dfs.rollback(f"/{name}", "v1"),
        lambda: dfs.rollback(f"{top}/inside", "v1"),
    ):
        with in_use("alpha"):
            refused()
    assert dfs.cat(f"{top}/inside/new") == b"rows"
    assert [one.name for one in dfs.snapshots(f"/{name}") if one.kind == "named"] == ["v1"]
    expire(dfs, mount)
    dfs.rollback(f"/{name}", "v1")
    with pytest.raises(VolumeFenced):
        hosts.run(mount.rejoin())


def test_mount_of_a_removed_volume_does_not_enter_its_successor(dfs, hosts, name):
    dfs.create_volume(name, access="shared")
    mount = hosts.mount(name)
    expire(dfs, mount)
    dfs.remove_volume(name)
    with pytest.raises(NotFound):
        hosts.mount(name, "two")
    dfs.create_volume(name, access="shared")
    with pytest.raises(VolumeFenced):
        hosts.run(mount.rejoin())


@pytest.mark.parametrize("kind", ["path", "uid"])
def test_tenant_cannot_reach_the_volume_of_another(cluster, dfs, hosts, name, kind):
    own, other = f"{name}-own", f"{name}-other"
    dfs.create_volume(own, uid=1001, mode=0o700)
    dfs.create_volume(other, uid=1002, mode=0o700)
    token = (dfs.create_token(f"/volumes/{own}") if kind == "path" else dfs.create_token(uid=1001, gid=1001)).token
    with HttpNameNode(cluster.url, token=token) as tenant:
        assert [one.name for one in tenant.volumes() if one.name.startswith(f"{name}-")] == [own]
        for name_ in (other, f"{name}-absent"):
            for call in (
                tenant.volume,
                tenant.create_volume,
                tenant.remove_volume,
                tenant.take_over_volume,
                lambda one: tenant.create_volume(one, subdir=f"/volumes/{own}"),
                lambda one: tenant.import_volume(one, f"/volumes/{own}"),
                lambda one: tenant.set_volume(one, access="shared"),
                lambda one: tenant.snapshot_volume(one, "s"),
                lambda one: tenant.rollback_volume(one, "s"),
                lambda one: tenant.clone_volume(one, "mine", subdir=f"/volumes/{own}/copy"),
            ):
                with pytest.raises(PermissionError, match="this token has no volume"):
                    call(name_)
            with pytest.raises(AccessDenied):
                hosts.mount(name_, "tenant", token)
        hosts.run(hosts.mount(own, "tenant", token).create("f"))
        tenant.snapshot_volume(own, "s")
        assert tenant.take_over_volume(own) == ["tenant"]
        tenant.rollback_volume(own, "s")
        tenant.set_volume(own, access="shared")
        with pytest.raises(PermissionError):
            tenant.set_volume(own, size=1 << 40)
        with pytest.raises(PermissionError):
            tenant.remove_volume(own, data=True)
        tenant.remove_volume(own)


def test_plugin_token_may_cover_only_the_definitions(cluster, dfs, hosts, name):
    where = {"definitions": f"/{name}-plugin"}
    narrow, own = dfs.create_token(f"/{name}-plugin").token, dfs.create_token(f"/{name}").token
    with HttpNameNode(cluster.url, token=narrow) as plugin:
        with pytest.raises(PermissionError):
            plugin.create_volume("unmountable", **where)
        plugin.create_volume("web", subdir=f"/{name}/web", create=True, size=1000, token_file="/etc/t", **where)
        with pytest.raises(AccessDenied):
            hosts.mount("web", "one", narrow, **where)
        hosts.mount("web", "one", own, **where)
        assert dfs.project_of(f"/{name}/web").max_bytes == 1000
        assert [(one.name, one.token_file, one.bytes) for one in plugin.volumes(**where)] == [("web", "/etc/t", None)]
        with pytest.raises(VolumeHeld, match=f"--access shared --definitions /{name}-plugin`"):
            hosts.mount("web", "two", own, **where)
        with pytest.raises(PermissionError):
            plugin.take_over_volume("web", **where)
        dfs.take_over_volume("web", **where)
        with pytest.raises(PermissionError):
            plugin.remove_volume("web", data=True, **where)
        plugin.remove_volume("web", **where)


def test_mounted_volume_cannot_be_moved_into_another(dfs, hosts, name):
    dfs.create_volume(name, subdir=f"/{name}/a/data", create=True)
    dfs.create_volume(f"{name}-outer", subdir=f"/{name}/b", create=True)
    inner, outer = hosts.mount(name, "alpha"), hosts.mount(f"{name}-outer", "beta")
    with in_use("alpha"):
        dfs.rename(f"/{name}/a", f"/{name}/b/moved")
    expire(dfs, inner)
    dfs.rename(f"/{name}/a", f"/{name}/b/moved")
    with pytest.raises(VolumeFenced):
        hosts.run(inner.rejoin())
    hosts.run(outer.create("still-mine"))


def test_refused_rollback_does_not_name_the_volume_of_another_token(cluster, dfs, hosts, name):
    dfs.create_volume(name, subdir=f"/{name}/tenant", create=True)
    dfs.create_volume(f"{name}-secret", subdir=f"/{name}", access="shared")
    dfs.snapshot_volume(name, "v1")
    hosts.mount(f"{name}-secret", "secret-host")
    with HttpNameNode(cluster.url, token=dfs.create_token(f"/{name}/tenant").token) as tenant:
        for roll_back in (lambda: tenant.rollback_volume(name, "v1"), lambda: tenant.rollback(f"/{name}/tenant", "v1")):
            with pytest.raises(OSError, match="another token's volume") as refused:
                roll_back()
            assert "secret" not in str(refused.value)
