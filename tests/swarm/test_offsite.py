"""deploy/offsite.yml: the stack runs the schedule with the image's restic, and rebuilds a new stack."""

import contextlib
import json
from pathlib import Path

from dfs import HttpNameNode
from tests.cluster.harness.minio import KEY, running_minio
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.mount.offsite.site import PASSWORD, SECRETS
from tests.swarm import engine
from tests.swarm.stack import Stack

OVERLAYS = [] if Path("/proc/net/ip_vs").exists() else ["host-ports"]
DEADLINE_S = 300


@contextlib.contextmanager
def stack_with_runner(name, image):
    """Deploy as the manual says: the cluster, then the secrets, then the overlay. Yield a client."""
    socket = engine.variables()["DOCKER_HOST"].removeprefix("unix://")
    names = {"OFFSITE_SECRET": f"{name}-env", "OFFSITE_TOKEN_SECRET": f"{name}-token"}
    stack = Stack(name, image, OVERLAYS, DOCKER_SOCKET=socket, DATA_HOST="127.0.0.1", **names)
    with contextlib.ExitStack() as undo:
        secrets = undo.enter_context(contextlib.ExitStack())
        undo.callback(stack.remove, volumes=True)
        undo.callback(lambda: print(stack.logs()))
        stack.deploy(1)
        for secret, text in zip(names.values(), (SECRETS, stack.token), strict=True):
            secrets.callback(engine.client().secrets.create(name=secret, data=text.encode()).remove)
        stack.overlays = [*OVERLAYS, ROOT / "deploy/offsite.yml"]
        stack.submit()
        wait_for_runner(name)
        yield stack, undo.enter_context(HttpNameNode(stack.url, token=stack.token))
    assert not engine.client().containers.list(all=True, filters={"name": f"^/{name}-offsite$"})


def wait_for_runner(name):
    command = "exec", f"{name}-offsite", "dfs", "offsite", "ls"
    wait_until(lambda: engine.attempt(*command).returncode == 0, "the runner's container works", DEADLINE_S, 1)


def test_stack_backs_up_on_schedule_and_rebuilds_another(on_swarm, tmp_path):
    with running_minio(tmp_path) as minio:
        repository = f"s3:{minio.url}/backups"
        with stack_with_runner("dfs-lost", on_swarm) as (stack, dfs):
            dfs.write_bytes("/file", content := bytes(range(256)) * 4096)
            dfs.chown("/file", 7, 8)
            token, first = dfs.create_token().token, engine.client().containers.get("dfs-lost-offsite")
            shown = json.dumps(first.attrs)
            stack.kill("offsite")
            wait_for_runner("dfs-lost")
            assert engine.client().containers.get("dfs-lost-offsite").id != first.id
            engine.command("exec", "dfs-lost-offsite", "dfs", "offsite", "add", "cloud", repository)
            wait_until(lambda: dfs.offsite_job("cloud").backup.last, "the first backup has ended", DEADLINE_S, 1)
            assert dfs.offsite_job("cloud").backup.last.problem == ""
            shown += stack.logs()
            assert not [secret for secret in (PASSWORD, KEY.secret_key, stack.token) if secret in shown]
        with stack_with_runner("dfs-rebuilt", on_swarm) as (stack, _):
            engine.command("exec", "dfs-rebuilt-offsite", "dfs", "offsite", "restore", repository)
            with HttpNameNode(stack.url, token=token) as dfs:
                assert (dfs.read_bytes("/file"), dfs.stat("/file").uid) == (content, 7)
