"""What a host does with a volume that another host wants, and when its own processes crash."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.real_cluster import wait_until
from tests.mount.real_mount import attempt, run


@pytest.fixture
def name(definitions):
    return definitions.rpartition("/")[2]


@pytest.fixture
def one(cluster, make_plugin, name):
    plugin = make_plugin(cluster.url)
    plugin.driver("Create", Name=name)
    return plugin


@pytest.fixture
def two(cluster, make_plugin):
    return make_plugin(cluster.url)


def test_waiting_host_mounts_when_the_last_container_has_stopped(one, two, name):
    place = one.mount(name, "first")
    assert one.mount(name, "second") == place
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(two.mount, name)
        one.driver("Unmount", Name=name, ID="first")
        (place / "f").write_text("last words")
        assert not waiting.done()
        one.driver("Unmount", Name=name, ID="second")
        assert (waiting.result() / "f").read_text() == "last words"


def test_live_holder_keeps_its_volume_and_is_named(one, two, name):
    engine = one.engine()
    container = one.container(engine.mount(name))
    refusal = two.error("Mount", Name=name, ID="x")
    host = run("hostname").strip()
    assert f"in use on {host}" in refusal
    assert f"dfs volume set {name} --access shared" in refusal
    assert f"in use on {host}" in two.error("Remove", Name=name)
    (container.data / "f").write_text("still mine")
    assert list(two.state.glob("volumes/*/*")) == []


def test_starting_engine_is_not_blocked_by_a_held_volume(one, two, name):
    one.mount(name)
    engine = two.engine()
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(engine, "Mount", Name=name, ID="x")
        wait_until(two.mount_processes, "the request has arrived")
        engine.process.send_signal(signal.SIGSTOP)
        wait_until(lambda: "in use on" in (two.folder / "log").read_text(), "the plugin gives up", deadline_s=60)
        engine.process.send_signal(signal.SIGCONT)
        assert "in use on" in waiting.result()["Err"]


def test_stopping_plugin_ends_a_waiting_mount(one, two, name):
    one.mount(name)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(two.error, "Mount", Name=name, ID="x")
        wait_until(two.mount_processes, "the request has arrived")
        assert two.end(signal.SIGTERM) == 0
        assert "in use on" in waiting.result()


@pytest.mark.parametrize("cgroups", ["v1", "v2"])
def test_fence_kills_only_the_containers_of_that_volume(cluster, definitions, one, name, cgroups):
    engine = one.engine()
    one.driver("Create", Name=f"{name}-other")
    place, other = engine.mount(name), engine.mount(f"{name}-other")
    (place / "sub").mkdir()
    users = [one.container(source, cgroups=cgroups) for source in (place, place / "sub")]
    neighbour = one.container(other, cgroups=cgroups)
    monitor = one.container(one.state, cgroups=cgroups, recursive=True)  # as with `-v /:/host`
    with HttpNameNode(cluster.url) as dfs:
        dfs.take_over_volume(name, definitions=definitions)
    wait_until(lambda: not any(user.pids for user in users), "the containers are killed")
    again = engine.mount(name, "restarted")
    (again / "f").write_text("new")
    assert attempt(f"touch {place}/g").returncode
    assert engine("Unmount", Name=name, ID="one")["Err"] == ""
    wait_until(lambda: sorted(one.mounts()) == sorted(map(str, [again, other])), "the dead mount is removed")
    (neighbour.data / "f").write_text("undisturbed")
    assert (len(neighbour.pids), len(monitor.pids)) == (2, 2)


def test_silent_holder_is_evicted_and_kills_its_container_when_it_returns(one, two, name):
    container = one.container(one.engine().mount(name))
    run(f"echo old > {container.data}/f; sync {container.data}/f")
    one.signal_mounts(signal.SIGSTOP)
    assert one.driver("Get", Name=name)["Volume"]["Name"] == name
    place = two.mount(name)
    assert (place / "f").read_text() == "old\n"
    one.signal_mounts(signal.SIGCONT)
    wait_until(lambda: not container.pids, "the container is killed")


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_holder_without_an_engine_flushes_and_fences_itself(one, two, name, fault):
    engine = one.engine()
    container = one.container(engine.mount(name))
    file = (container.data / "f").open("wb", buffering=0)
    try:
        file.write(b"never synced")
        engine.process.send_signal(fault)
        place = two.mount(name)
    finally:
        with pytest.raises(OSError, match="not connected"):
            file.close()
    assert (place / "f").read_bytes() == b"never synced"
    wait_until(lambda: not container.pids, "the container is killed")
    two.driver("Unmount", Name=name, ID="one")
    engine.crash()
    assert (one.engine().mount(name, "new") / "f").read_bytes() == b"never synced"


def test_engine_crash_leaves_a_volume_in_use_only_while_its_container_runs(one, name):
    engine = one.engine()
    container = one.container(engine.mount(name))
    engine.mount(name, "never started")
    engine.crash()
    assert "in use" in one.error("Remove", Name=name)
    (container.data / "f").write_text("runs on")
    container.stop()
    wait_until(lambda: not one.mounts(), "the volume is released without any call")
    one.driver("Remove", Name=name)


def test_volume_that_a_running_engine_never_unmounts_goes_to_the_next_host(one, two, name):
    container = one.container(one.engine().mount(name))
    (container.data / "f").write_text("last words")
    container.stop()
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(two.mount, name)
        asked = one.engine_socket.with_suffix(".sock.log")
        wait_until(lambda: asked.exists() and "/containers/json" in asked.read_text(), "the engine is asked")
        assert not waiting.done()  # it may run a container that /proc does not show
        one.engine_socket.with_suffix(".sock.idle").touch()
        assert (waiting.result() / "f").read_text() == "last words"


def test_fenced_data_that_the_token_cannot_store_in_the_cluster_stays_on_the_host(make_cluster, make_plugin, tmp_path):
    cluster = make_cluster(1)
    (admin := tmp_path / "admin").write_text(make_admin(cluster))
    with HttpNameNode(cluster.url, token=admin.read_text()) as dfs:
        (own := tmp_path / "own").write_text(dfs.create_token("/volumes/db").token)
        plugin = make_plugin(cluster.url, f"-otoken_file={admin}", definitions="/volumes/.docker")
        plugin.driver("Create", Name="db", Opts={"token_file": str(own)})
        file = (plugin.mount("db") / "table").open("wb", buffering=0)
        cluster.datanodes[0].pause()
        file.write(b"x" * 300_000)
        dfs.take_over_volume("db")
        cluster.datanodes[0].resume()
        wait_until(lambda: "stored on this host" in (plugin.state / "mount.log").read_text(), "the data is stored")
        with pytest.raises(OSError, match="not connected"):
            file.close()
        (stored,) = plugin.state.glob("lost+found/db/*/volumes/db/table")
        assert (stored.read_bytes(), stored.parents[2].stat().st_mode & 0o777) == (b"x" * 300_000, 0o700)
        assert dfs.cat("/volumes/db/table") == b""


def test_container_that_stops_while_the_plugin_is_down_releases_its_volume(one, two, name):
    container = one.container(one.engine().mount(name))
    one.end(signal.SIGKILL)
    (container.data / "f").write_text("without the plugin")
    container.stop()
    assert (two.mount(name) / "f").read_text() == "without the plugin"
    wait_until(lambda: not one.mount_processes(), "the mount process exits")


def test_restarted_plugin_shares_the_old_mount_and_makes_new_ones_itself(one, name):
    place = one.mount(name)
    (old,) = one.mount_processes()
    one.end(signal.SIGTERM)
    one.start()
    assert one.mount(name, "two") == place
    one.driver("Create", Name=f"{name}-new")
    new = one.mount(f"{name}-new")
    for user in ("one", "two"):
        one.driver("Unmount", Name=name, ID=user)
    wait_until(lambda: old not in one.mount_processes(), "the old mount process exits")
    (new / "f").write_text("served by the new one")


def test_docker_cp_does_not_release_the_volume_of_a_running_container(one, name):
    place = one.mount(name, "container")
    assert one.mount(name, "container") == place
    one.driver("Unmount", Name=name, ID="container")
    (place / "f").write_text("still mounted")
    one.driver("Unmount", Name=name, ID="container")
    assert not place.exists()


def test_volume_is_mounted_again_after_its_mount_process_died(one, name):
    place = one.mount(name)
    container = one.container(place)
    run(f"echo kept > {place}/f; sync {place}/f; stat {place}")
    one.signal_mounts(signal.SIGKILL)
    again = one.mount(name, "two")
    assert run(f"cat {again}/f") == "kept\n"
    wait_until(lambda: not container.pids and one.mounts() == [str(again)], "the dead mount and its user are gone")


def test_terminated_mount_process_serves_until_its_volumes_are_released(one, name):
    place = one.mount(name)
    (old,) = one.mount_processes()
    one.signal_mounts(signal.SIGTERM)
    run(f"echo x > {place}/f; sync {place}/f")
    one.driver("Unmount", Name=name, ID="one")
    assert run(f"cat {one.mount(name)}/f") == "x\n"
    wait_until(lambda: old not in one.mount_processes(), "the process exits")


def test_volume_that_was_unmounted_by_hand_is_not_given_out_as_a_local_directory(one, name):
    place = one.mount(name)
    one.container(place)
    run(["umount", str(place)])
    assert "unmounted by hand" in one.error("Mount", Name=name, ID="two")


def test_volumes_of_a_container_that_stops_in_an_outage_are_released_after_it(make_cluster, make_plugin):
    cluster = make_cluster(1, DFS_SESSION_GRACE="600")
    plugin = make_plugin(cluster.url)
    for name in ("first", "second"):
        plugin.driver("Create", Name=name)
        plugin.mount(name)
    cluster.namenode.kill()
    for name in ("first", "second"):
        plugin.driver("Unmount", Name=name, ID="one")
    assert plugin.end(signal.SIGTERM) == 0
    cluster.namenode.start()
    with HttpNameNode(cluster.url) as dfs:
        wait_until(lambda: [volume.users for volume in dfs.volumes()] == [(), ()], "both are released", pause_s=0.2)
    wait_until(lambda: not plugin.mount_processes(), "the mount process exits")
