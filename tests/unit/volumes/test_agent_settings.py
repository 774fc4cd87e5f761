"""The settings of an agent's container: its addresses of the cluster, and its mount options."""

import os

import pytest

from dfslib.errors import InvalidArgument, Unavailable
from dfslib.runtime.tls import ClientTls
from dfslib.volumes.agent.container import check_options
from dfslib.volumes.agent.servers import Server, published_addresses

PORTS = {"name": 9000, "name2": 9002, "data": 9001}
SWARM = {"RemoteManagers": [{"Addr": "[fd00::2]:2377"}, {"Addr": "10.0.0.1:2377"}]}


def server(urls, *, uses_mesh):
    return Server("id", urls, ClientTls(), None, None, uses_mesh, None)


def test_the_mesh_is_entered_on_the_own_host():
    found = published_addresses(server("https://name:8180/,https://name2:8180/", uses_mesh=True), PORTS, SWARM)
    assert found == ("https://127.0.0.1:9000/,https://127.0.0.1:9002/", "https://127.0.0.1:9001")


def test_without_the_mesh_every_manager_is_tried():
    found = published_addresses(server("http://name:8190/", uses_mesh=False), PORTS, SWARM)
    assert found == ("http://10.0.0.1:9000/,http://[fd00::2]:9000/", None)


def test_compose_publishes_on_the_own_host():
    found = published_addresses(server("http://name:8190/", uses_mesh=False), PORTS, None)
    assert found == ("http://127.0.0.1:9000/", None)


def test_a_host_that_is_still_joining_waits():
    with pytest.raises(Unavailable, match="managers"):
        published_addresses(server("http://name:8190/", uses_mesh=False), PORTS, {"RemoteManagers": None})


def test_a_namenode_without_a_published_port_is_named():
    with pytest.raises(InvalidArgument, match="name4"):
        published_addresses(server("http://name4:8180/", uses_mesh=True), PORTS, SWARM)


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="the volume plugin needs root")
def test_wrong_mount_options_are_refused_before_a_container_is_started():
    check_options("cache=1G,noatime")
    with pytest.raises(InvalidArgument, match=r"VOLUME_OPTIONS.*cahce=1G: no such option"):
        check_options("cahce=1G")
