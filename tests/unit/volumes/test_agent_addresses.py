"""How an agent's container reaches the cluster from its host's network."""

import pytest

from dfslib.errors import InvalidArgument, Unavailable
from dfslib.runtime.tls import ClientTls
from dfslib.volumes.agent.servers import Server, published_addresses

PORTS = {"name": 9000, "name2": 9002, "data": 9001}
SWARM = {"LocalNodeState": "active", "RemoteManagers": [{"Addr": "[fd00::2]:2377"}, {"Addr": "10.0.0.1:2377"}]}


def server(urls, *, uses_mesh):
    return Server("id", urls, ClientTls(), None, None, uses_mesh, None)


def test_the_mesh_is_entered_on_the_own_host():
    found = published_addresses(server("https://name:8180/,https://name2:8180/", uses_mesh=True), PORTS, SWARM)
    assert found == ("https://127.0.0.1:9000/,https://127.0.0.1:9002/", "https://127.0.0.1:9001")


def test_without_the_mesh_every_manager_is_tried():
    found = published_addresses(server("http://name:8190/", uses_mesh=False), PORTS, SWARM)
    assert found == ("http://10.0.0.1:9000/,http://[fd00::2]:9000/", None)


def test_compose_publishes_on_the_own_host():
    found = published_addresses(server("http://name:8190/", uses_mesh=False), PORTS, {"LocalNodeState": "inactive"})
    assert found == ("http://127.0.0.1:9000/", None)


def test_a_host_that_is_still_joining_waits():
    with pytest.raises(Unavailable, match="managers"):
        published_addresses(server("http://name:8190/", uses_mesh=False), PORTS, {"LocalNodeState": "pending"})


def test_a_namenode_without_a_published_port_is_named():
    with pytest.raises(InvalidArgument, match="name4"):
        published_addresses(server("http://name4:8180/", uses_mesh=True), PORTS, SWARM)
