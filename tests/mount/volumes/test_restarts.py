"""The containers of a crashed mount process are restarted through the engine's API."""

import json
import signal
import socketserver
import threading
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler
from urllib.parse import urlsplit

import pytest

from tests.cluster.harness.real_cluster import wait_until
from tests.mount.real_mount import run


def moment(ago_s=0):
    return (datetime.now(UTC) - timedelta(seconds=ago_s)).strftime("%Y-%m-%dT%H:%M:%S.%f123Z")


class Docker:
    """The engine's routes for containers, for those of one volume."""

    def __init__(self, plugin, volume):
        self.plugin = plugin
        self.volume = volume
        self.engine = plugin.engine()
        self.records = {}
        self.running = {}
        self.restarts = []
        self.failures = 0

    def run(self, labels=None, container=None):
        started = self.plugin.container(self.engine.mount(self.volume))
        container = container or started.id
        self.running[container] = started
        self.records[container] = self.records[started.id] = self.record(labels, Running=True, StartedAt=moment())
        return container

    def record(self, labels=None, **state):
        idle = {"Running": False, "Restarting": False, "ExitCode": 0, "StartedAt": moment(3600)}
        idle |= {"Status": "running" if state.get("Running") else "exited", "FinishedAt": "0001-01-01T00:00:00Z"}
        return {"Name": "/app", "State": idle | state, "Config": {"Labels": labels}}

    def answer(self, method, path):
        match method, path.split("/")[1:]:
            case "GET", ["containers", "json"]:
                return 200, [{"Id": one} for one, record in self.records.items() if not record["State"]["Running"]]
            case "GET", ["containers", container, "json"]:
                return 200, self.records[container]
            case "POST", ["containers", container, "restart"]:
                if container in self.running:
                    self.running.pop(container).stop()
                if self.failures:
                    self.failures -= 1
                    return 500, {"message": "error while mounting volume"}
                self.run(container=container)
                self.restarts.append(container)
                return 204, None
        return 200, {}


@pytest.fixture
def docker(cluster, make_plugin, definitions):
    plugin, volume = make_plugin(cluster.url), definitions.rpartition("/")[2]
    plugin.driver("Create", Name=volume)
    made = Docker(plugin, volume)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            status, body = made.answer(self.command, urlsplit(self.path).path)
            self.send_response_only(status)
            self.end_headers()
            self.wfile.write(b"" if body is None else json.dumps(body).encode())

        def do_POST(self):
            self.do_GET()

    plugin.engine_socket.unlink()
    with socketserver.UnixStreamServer(str(plugin.engine_socket), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        yield made
        server.shutdown()


def test_plain_container_is_restarted_and_swarm_task_is_only_killed(docker):
    plain, task = docker.run(), docker.run({"com.docker.swarm.task.id": "abc"})
    run(f"echo kept > {docker.running[plain].data}/f; sync {docker.running[plain].data}/f")
    docker.plugin.signal_mounts(signal.SIGKILL)
    wait_until(lambda: docker.restarts and len(docker.plugin.mounts()) == 1, "only the new mount is left")
    assert run(f"cat {docker.running[plain].data}/f") == "kept\n"
    assert (docker.restarts, docker.running[task].pids) == ([plain], [])
    assert f"volumes={docker.volume}" in (docker.plugin.folder / "log").read_text()


def test_container_that_failed_on_the_dead_mount_is_started_by_the_next_plugin(docker):
    docker.engine.mount(docker.volume)
    docker.plugin.signal_mounts(signal.SIGSTOP)  # without its plugin, it would release the volume
    docker.plugin.end(signal.SIGKILL)
    docker.plugin.signal_mounts(signal.SIGKILL)
    for container, status, ago_s in (("failed", 1, 0), ("finished", 0, 0), ("stopped", 143, 0), ("old", 1, 600)):
        docker.records[container] = docker.record(ExitCode=status, FinishedAt=moment(ago_s))
    docker.plugin.start()
    wait_until(lambda: docker.restarts and len(docker.plugin.mounts()) == 1, "only the new mount is left")
    assert docker.restarts == ["failed"]


def test_failed_start_is_repeated_and_a_second_crash_delays_the_restart(docker):
    container = docker.run()
    docker.failures = 1
    docker.plugin.signal_mounts(signal.SIGKILL)
    wait_until(lambda: docker.restarts == [container], "the container is restarted")
    log = docker.plugin.folder / "log"
    assert "delaying" not in log.read_text()
    docker.running[container].stop()
    docker.plugin.signal_mounts(signal.SIGKILL)
    docker.records[container] = docker.record(ExitCode=1, FinishedAt=moment())
    wait_until(lambda: docker.restarts == [container] * 2, "the container is restarted again")
    assert "delay_s=1" in log.read_text()
