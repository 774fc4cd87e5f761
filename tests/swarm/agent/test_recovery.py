"""Containers with DFS volumes come back by themselves after a power cut, a restart of dockerd or a crashed mount."""

from __future__ import annotations

import itertools
import os
import signal
import time

from tests.cluster.harness.real_cluster import wait_until
from tests.swarm.agent.swarm import SLOW_S, on_all
from tests.swarm.databases import Database
from tests.swarm.hosts import IMAGE, PROGRAMS


def start_databases(swarm, host):
    """Run PostgreSQL as a plain container, and SQLite as a service."""
    plain, service = Database("postgres", swarm), Database("sqlite", swarm)
    options = ["--detach", "--name", plain.name, "--restart", "always", "--env", f"HOST={host.name}"]
    host.docker("run", *options, *plain.arguments())
    swarm.serve(service.name, host, *service.arguments())
    for database in (plain, service):
        database.wait_for_commits(host)
    return plain, service


def wait_restarted(databases, since_s):
    """Wait until containers that have started after `since_s` commit, and return how long each step took."""

    def since_start(database):
        records = itertools.dropwhile(lambda one: one.event != "started" or one.time_s < since_s, database.records())
        return [one.time_s - since_s for one in records if one.event in ("started", "acknowledged")]

    wait_until(lambda: all(len(since_start(one)) > 50 for one in databases), "the databases commit", SLOW_S, 0.5)
    steps = ("starts", "commits")
    return {
        f"{one.name} {step}": at_s for one in databases for step, at_s in zip(steps, since_start(one), strict=False)
    }


def stop_and_check(swarm, host, databases):
    swarm.manager.docker("service", "rm", "sqlite")
    host.docker("rm", "--force", "postgres")
    for database in databases:
        database.check(swarm.manager)


def show(capsys, what, **seconds):
    with capsys.disabled():
        print(f"\n{what}:", ", ".join(f"{name} after {time_s:.1f} s" for name, time_s in seconds.items()))


def test_everything_returns_after_a_power_cut_of_all_hosts(make_swarm, capsys):
    swarm = make_swarm("manager", "worker")
    manager, worker = swarm.hosts
    swarm.join(worker)
    swarm.deploy()
    databases = start_databases(swarm, worker)

    def hold(name, *options):
        manager.docker("volume", "create", "--driver", "dfs", name)
        return manager.hold(name, "--name", name, "--stop-timeout", "0", *options)

    (needed := manager.folder / "needed").mkdir()
    returning = [hold("always", "--restart", "always"), hold("unless-stopped", "--restart", "unless-stopped")]
    staying = [
        hold("stopped", "--restart", "unless-stopped"),
        hold("without-policy"),
        hold("broken", "--restart", "always", "--mount", f"type=bind,source={needed},target=/needed"),
    ]
    manager.docker("stop", "stopped")

    for host in swarm.hosts:
        host.pause()
    on_all(swarm.hosts, lambda host: host.power_off())
    needed.rmdir()
    began_s = time.time()
    on_all(swarm.hosts, lambda host: host.power_on())
    engines_s = time.time() - began_s
    times = wait_restarted(databases, began_s)
    show(capsys, "power cut", engines=engines_s, **times)
    wait_until(lambda: all(manager.state(one)["Running"] for one in returning), "the containers run", SLOW_S, 1)
    (agent,) = manager.agents()

    def has_failed():
        return str(needed) in manager.state("broken")["Error"] + manager.attempt("logs", agent).stderr

    wait_until(has_failed, "the broken one has failed for its own reason", SLOW_S, 1)
    for host in swarm.hosts:
        assert "Unable to locate plugin" not in host.log("dockerd")  # each costs a starting engine 15 s

    needed.mkdir()
    swarm.wait_settled()
    stop_and_check(swarm, worker, databases)
    assert [manager.state(one)["Status"] for one in staying] == ["exited"] * len(staying)
    assert sorted(manager.volumes("local")) == ["dfs-local", "dfs_agent", "dfs_data", "dfs_name", "dfs_s3"]


def test_a_stopping_engine_lets_containers_finish_their_writes(make_swarm):
    swarm = make_swarm("manager", "worker", "other")  # writes need two datanodes, and the worker's stops with it
    manager, worker, other = swarm.hosts
    swarm.join(worker)
    swarm.join(other)
    swarm.deploy()
    script = "trap 'sleep 8; echo last words > /data/f; exit' TERM; touch /data/f; sleep infinity & wait"
    options = ["--detach", "--stop-timeout", "60", "--mount", "source=slow,target=/data,volume-driver=dfs"]
    container = worker.docker("run", *options, *PROGRAMS, IMAGE, "sh", "-c", script)
    wait_until(lambda: worker.attempt("exec", container, "cat", "/data/f").returncode == 0, "it has set its trap")

    worker.end_engine(signal.SIGTERM)
    with swarm.log_in() as admin:
        assert not admin.volume("slow").users
    assert manager.use("slow", "cat /data/f").stdout == "last words\n"


def test_crashes_and_restarts_on_the_only_host_lose_no_commit(make_swarm, capsys):
    """The faults share one stack, because deploying it takes longer than all of them."""
    swarm = make_swarm("only")
    host = swarm.manager
    swarm.deploy()
    databases = start_databases(swarm, host)
    (agent,) = host.agents()
    host.docker("volume", "create", "--driver", "dfs", "idle")
    idle = [host.hold("idle", *options) for options in (["--restart", "no"], ["--restart", "on-failure"])]

    def all_write():
        return all(host.attempt("exec", container, "touch", "/data/f").returncode == 0 for container in idle)

    for victim, kill in {
        "mount process": lambda: os.kill(*host.mount_processes(agent), signal.SIGKILL),
        "agent": lambda: host.kill_container(agent),
    }.items():
        began_s = time.time()
        kill()
        show(capsys, f"killed {victim}", **wait_restarted(databases, began_s))
        wait_until(all_write, "the idle containers are restarted", pause_s=1)
    host.docker("rm", "--force", *idle)

    for number in (signal.SIGTERM, signal.SIGKILL):
        began_s = time.time()
        host.end_engine(number)
        stopped_s = time.time() - began_s
        assert bool(host.container_processes()) == (number == signal.SIGKILL)
        assert "Unable to connect to plugin" not in host.log("dockerd")  # every Unmount call was answered
        host.start_engine()
        engine_s = time.time() - began_s
        times = wait_restarted(databases, began_s)
        show(capsys, f"{number.name} to dockerd", stopped=stopped_s, engine=engine_s, **times)
        assert "Force shutdown" not in host.log("dockerd")
    stop_and_check(swarm, host, databases)
