"""Volumes on two Docker hosts, each with its own plugin."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests.cluster.harness.real_cluster import wait_until


def append(host, volume, text, *options):
    done = host.shell(volume, f"echo {text} >> /data/f", *options)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_volume_never_becomes_local_on_a_host_that_has_seen_it(make_site):
    site = make_site("one", "two")
    one, two = site.hosts
    refused = one.attempt("volume", "create", "-d", "dfs", "-o", "subdir=/volumes/projects", "web")
    assert "create=true" in refused.stderr
    site.admin.makedirs("/volumes/projects")
    one.docker("volume", "create", "-d", "dfs", "-o", "subdir=/volumes/projects", "web")
    for host in (one, two):
        append(host, "web", host.name)
    assert site.admin.cat("/volumes/projects/f") == b"one\ntwo\n"

    one.docker("volume", "create", "-d", "dfs", "seen")
    assert sorted(two.volumes("dfs")) == ["seen", "web"]
    two.token_file.write_text(site.admin.create_token("/elsewhere").token)
    assert "token" in two.shell("seen", "echo lost > /data/f").stderr
    assert "token" in two.attempt("volume", "create", "-d", "dfs", "unmountable").stderr
    two.token_file.write_text(one.token_file.read_text())

    site.cluster.namenode.kill()
    two.end_engine(signal.SIGTERM)
    two.start_engine()
    assert two.shell("seen", "echo lost > /data/f").returncode != 0
    site.cluster.namenode.start()
    site.wait_serving()
    append(two, "seen", "found")
    assert site.admin.cat("/volumes/seen/f") == b"found\n"
    assert two.volumes("local") == []

    two.docker("volume", "rm", "web")
    wait_until(lambda: one.volumes("dfs") == ["seen"], "the removal is seen", pause_s=0.5)
    assert site.admin.exists("/volumes/projects/f")


def test_a_user_writes_a_new_volume_that_it_owns(make_site):
    site = make_site("one")
    (host,) = site.hosts
    host.docker("volume", "create", "-d", "dfs", "-o", "uid=999", "-o", "gid=998", "-o", "mode=750", "db")
    append(host, "db", "written", "--user", "999")
    assert host.shell("db", "stat -c '%u %g %a' /data").stdout == "999 998 750\n"
    assert "Permission denied" in host.shell("db", "cat /data/f", "--user", "1000").stderr
    assert site.admin.cat("/volumes/db/f") == b"written\n"


def test_a_volume_in_use_on_another_host_is_not_removed_or_mounted(make_site):
    site = make_site("holder", "other")
    holder, other = site.hosts
    holder.docker("volume", "create", "-d", "dfs", "db")
    container = holder.hold("db")
    append(holder, "db", "shared-by-containers")

    assert "in use on holder" in other.attempt("volume", "rm", "db").stderr
    refusal = other.shell("db", "echo second > /data/f").stderr
    assert "in use on holder" in refusal
    assert "dfs volume set db --access shared" in refusal

    site.admin.set_volume("db", access="shared")
    append(other, "db", "shared-by-hosts")
    assert holder.docker("exec", container, "cat", "/data/f").split() == ["shared-by-containers", "shared-by-hosts"]
    holder.docker("rm", "--force", container)
    wait_until(lambda: not site.admin.volume("db").users, "the volume is released", pause_s=0.2)
    other.docker("volume", "rm", "db")


@pytest.mark.parametrize("container_ends", ["while dockerd is down", "when dockerd starts"])
def test_a_crash_of_dockerd_leaves_no_volume_in_use(container_ends, make_site):
    site = make_site("one")
    (host,) = site.hosts
    host.docker("volume", "create", "-d", "dfs", "db")
    container = host.hold("db")
    host.docker("exec", container, "sh", "-c", "echo before > /data/f")

    host.end_engine(signal.SIGKILL)
    if container_ends == "while dockerd is down":
        host.kill_containers()
    host.start_engine()
    wait_until(lambda: not site.admin.volume("db").users, "the volume is released", pause_s=0.2)
    host.docker("rm", container)
    host.docker("volume", "rm", "db")
    assert site.admin.cat("/volumes/db/f") == b"before\n"


def memory_bytes(pids, field):
    rollups = [Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in pids]
    return 1024 * sum(int(text.partition(f"\n{field}:")[2].split()[0]) for text in rollups)


def test_twenty_idle_volumes_take_at_most_300_mb(make_site, capsys):
    site = make_site("one")
    (host,) = site.hosts
    for number in range(20):
        host.docker("volume", "create", "-d", "dfs", f"v{number}")
        host.docker("exec", host.hold(f"v{number}"), "sh", "-c", "echo used > /data/f && sync /data/f")
    pids = host.plugin_processes()
    pss, rss = memory_bytes(pids, "Pss"), memory_bytes(pids, "Rss")
    with capsys.disabled():
        print(f"\n20 idle volumes: {len(pids)} processes, PSS {pss / 1e6:.0f} MB, RSS {rss / 1e6:.0f} MB")
    assert rss <= 300e6
