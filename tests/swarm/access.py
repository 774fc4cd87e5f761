"""Logs the tests in to a cluster in containers, the way docs/swarm.md does it by hand."""

import requests

from dfslib.runtime import logins
from tests.cluster.harness.real_cluster import wait_until
from tests.deadline import DEADLINE_S
from tests.swarm import engine


def log_in(url, label):
    """Create an admin token in a namenode container with this label, store it for `url`, and return it."""
    tokens = []

    def create():
        for container in engine.client().containers.list(filters={"label": label}, ignore_removed=True):
            if "DFS_NODE_CLASS=name_node.NameNode" in container.attrs["Config"]["Env"] and not tokens:
                done = engine.attempt("exec", container.id, "dfs.py", "token", "create", "--admin", "--timeout", "10")
                print(done.stderr)
                tokens.extend(done.stdout.split())
        return tokens

    wait_until(create, f"a token is created in {label}", 2 * DEADLINE_S, 2)
    logins.store([url], logins.Login(tokens[0], is_admin=True))
    return tokens[0]


def alive_datanodes(url):
    """Count the datanodes that are alive, with the stored login; -1 while the namenode does not answer."""
    try:
        answer = requests.get(f"{url}cluster", headers={"Authorization": f"Bearer {logins.find(url).token}"}, timeout=5)
        answer.raise_for_status()
    except requests.RequestException:
        return -1
    return sum(node["state"] == "alive" for node in answer.json()["nodes"])
