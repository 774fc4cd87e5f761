"""A volume agent enrols like a gateway, and its key gets it one token for the volumes and nothing else."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.errors import Unproven
from dfslib.model import ServerKind
from dfslib.peer.enrolment.volume import Volume
from dfslib.runtime.system import SYSTEM
from dfslib.runtime.tls import ClientTls
from dfslib.volumes.agent.enrolment import Enrolment


class Agent:
    def __init__(self, url, identity, token_file):
        self._url, self._identity = url, identity
        self.id = identity.node_id
        self.token_file = token_file

    def renew(self):
        """Report to the namenode as a new process would, and return the token."""

        async def renew():
            enrolment = Enrolment(self._identity, self.token_file, self._url, ClientTls(), None, SYSTEM)
            try:
                await enrolment.renew("node7")
            finally:
                await enrolment.close()

        asyncio.run(renew())
        return self.token_file.read_text()

    def tokens(self, dfs):
        return [token for token in dfs.tokens() if token.name == f"volume agent {self.id[:8]} on node7"]


@contextlib.contextmanager
def approved(cluster, dfs, folder, kind=ServerKind.AGENT):
    with contextlib.closing(Volume.open(folder / "key", SYSTEM.chance, SYSTEM.disk, kind=kind)) as identity:
        agent = Agent(cluster.url, identity, folder / "token")
        with pytest.raises(Unproven, match="not approved"):
            agent.renew()
        dfs.approve(agent.id)
        yield agent


@pytest.fixture
def agent(cluster, dfs, tmp_path):
    with approved(cluster, dfs, tmp_path) as made:
        yield made


def test_the_token_manages_volumes_and_nothing_else(agent, cluster, dfs, name):
    dfs.mkdir(f"/{name}")
    with HttpNameNode(cluster.url, token=agent.renew()) as host:
        assert host.create_volume(name, size=1 << 20).subdir == f"/volumes/{name}"
        with pytest.raises(PermissionError):
            host.mkdir(f"/{name}/inside")
        with pytest.raises(PermissionError):
            host.create_token("/volumes")
    assert agent.token_file.stat().st_mode & 0o077 == 0


def test_a_token_is_replaced_only_if_it_no_longer_works(agent, dfs):
    seen = [agent.renew()]
    assert agent.renew() == seen[0]
    for lose in (
        lambda: dfs.revoke_token(agent.tokens(dfs)[0].id),
        agent.token_file.unlink,
        lambda: agent.token_file.write_text(seen[-1][:-4] + "AAAA"),
    ):
        lose()
        seen.append(agent.renew())
        assert [token.id for token in agent.tokens(dfs)] == [seen[-1].split("_")[1]]
    assert len(set(seen)) == len(seen)


def test_revoking_an_agent_revokes_its_token(agent, dfs):
    agent.renew()
    dfs.revoke(agent.id[:8])
    with pytest.raises(Unproven):
        agent.renew()
    assert agent.tokens(dfs) == []


def test_the_key_of_another_kind_of_server_gets_no_token(cluster, dfs, tmp_path):
    with approved(cluster, dfs, tmp_path, ServerKind.EXPORTER) as exporter, pytest.raises(Unproven):
        exporter.renew()
    assert exporter.tokens(dfs) == []
