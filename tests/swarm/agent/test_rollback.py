"""The agent's containers pass Docker's socket back and forth, and a running service notices nothing."""

from __future__ import annotations

import re

import yaml

from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.swarm.agent.swarm import SLOW_S, STACK
from tests.swarm.hosts import IMAGE


def deploy_example(host):
    """Deploy the README's stack with an idle program in place of PostgreSQL, and return its container."""
    stack = yaml.safe_load(re.search(r"```yaml\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)[1])
    service = stack["services"]["db"]
    service |= {"image": IMAGE, "command": "sleep infinity", "deploy": {"endpoint_mode": "dnsrr"}}
    service["volumes"].append("/usr:/usr:ro")
    (host.folder / "app.yml").write_text(yaml.safe_dump(stack))
    host.docker("stack", "deploy", "--resolve-image", "never", "-c", host.folder / "app.yml", "app")
    wait_until(lambda: host.docker("ps", "-q", "-f", "name=app_db"), "the example runs", SLOW_S, 1)
    return host.docker("ps", "-q", "-f", "name=app_db")


def test_a_service_outlasts_new_settings_a_rollback_and_a_new_stack(make_swarm):
    swarm = make_swarm("only")
    host = swarm.manager
    swarm.deploy()
    container = deploy_example(host)
    (first,) = host.agents()

    def append(word):
        script = f"cd /var/lib/postgresql/data && echo {word} >> f && sync f && cat f"
        return host.docker("exec", container, "sh", "-c", script).split()

    def turns(agent):
        return host.attempt("logs", agent).stderr.count("serving Docker's socket")

    append("deployed")
    host.docker("service", "update", "--detach", "--env-add", "DFS_AGENT_OPTIONS=cache=64", f"{STACK}_volumes")
    wait_until(lambda: [turns(one) for one in host.agents()] == [1, 1], "a second agent serves", SLOW_S, 1)
    swarm.wait_settled()
    host.docker("service", "rollback", "--detach", f"{STACK}_volumes")
    wait_until(lambda: list(host.agents()) == [first], "the second agent is removed", SLOW_S, 1)
    assert turns(first) == 2
    assert host.use("other", "touch /data/f").returncode == 0
    append("rolled-back")

    host.docker("stack", "rm", STACK)
    networks = ["network", "ls", "-q", "-f", f"label=com.docker.stack.namespace={STACK}"]
    wait_until(lambda: not host.docker(*networks), "the stack is gone", SLOW_S, 1)
    swarm.deploy()
    assert append("returned") == ["deployed", "rolled-back", "returned"]
    assert (list(host.agents()), turns(first)) == ([first], 2)
