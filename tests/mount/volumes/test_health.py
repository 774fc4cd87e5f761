"""The cluster's health reports a volume plugin or a gateway that has died."""

import signal
import socket
import sys

import pytest
import requests

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.cluster.harness.s3_gateway import running_gateway
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import attempt, run


def test_dead_services_are_reported_until_forgotten_and_stopped_ones_never(make_cluster, make_plugin):
    cluster = make_cluster(1)
    command, host = [sys.executable, str(ROOT / "dfs.py"), "--url", cluster.url], socket.gethostname()
    plugin = make_plugin(cluster.url)
    with HttpNameNode(cluster.url) as dfs, running_gateway(cluster) as gateway:
        wait_until(lambda: len(dfs.status().services) == 2, "both are listed")
        assert "not missing" in attempt([*command, "forget", host]).stderr
        assert (gateway.stop(), plugin.end(signal.SIGTERM)) == (0, 0)
        assert dfs.status().services == ()

        gateway.start()
        plugin.start()
        wait_until(lambda: len(dfs.status().services) == 2, "both are listed again")
        gateway.kill()
        plugin.end(signal.SIGKILL)
        wait_until(lambda: all(one.missing_since for one in dfs.status().services), "both are missing", pause_s=0.5)
        cluster.namenode.stop()
        cluster.namenode.start()
        cluster.wait_alive()
        findings = {one.code: one for one in dfs.status().health.findings}
        assert findings["gateways_down"].impact == "No gateway serves S3."
        assert run([*command, "status"]).count("missing for") == 2
        metrics = requests.get(f"{cluster.url}metrics", timeout=DEADLINE_S).text
        assert f'dfs_service_up{{id="{host}",kind="agent",name="{host}"}} 0.0' in metrics
        for code in ("gateways_down", "agents_missing"):
            run([*command, *findings[code].action.split("`")[1].split()[1:]])
        assert dfs.status().services == ()


def test_tenant_neither_reports_nor_sees_hosts(make_cluster):
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url, token=make_admin(cluster)) as admin:
        with HttpNameNode(cluster.url, token=admin.create_token("/volumes").token) as agent:
            agent.report_host("node1")
            with pytest.raises(OSError, match="printable"):
                agent.report_host("node\n1")
        with HttpNameNode(cluster.url, token=admin.create_token("/volumes/db").token) as tenant:
            with pytest.raises(PermissionError):
                tenant.report_host("node1", leaving=True)
            assert tenant.status().services == ()
        assert [one.id for one in admin.status().services] == ["node1"]
