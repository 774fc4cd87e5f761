"""A volume agent enrols like a gateway, and its key gets it one token for the volumes and nothing else."""

from __future__ import annotations

import asyncio
import contextlib
import time

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.errors import Unproven
from dfslib.model import Rights, ServerKind
from dfslib.namenode.api.http.agents import extend_token
from dfslib.peer.enrolment.volume import Volume
from dfslib.runtime.system import SYSTEM
from dfslib.runtime.tls import ClientTls
from dfslib.tree.tokens import TokenRecord, find_token, put_token
from dfslib.volumes.agent.enrolment import Enrolment
from tests.fixtures.memory_engine import MemoryEngine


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


def test_a_revoked_host_is_not_reported_as_missing(agent, cluster, dfs):
    with HttpNameNode(cluster.url, token=agent.renew()) as host:
        host.report_host("node7")
    assert "node7" in [one.id for one in dfs.status().services]
    dfs.revoke(agent.id[:8])
    assert "node7" not in [one.id for one in dfs.status().services]


def test_the_token_expires_after_a_week(agent, dfs):
    agent.renew()
    assert round((agent.tokens(dfs)[0].expires_s - time.time()) / 86400) == 7


def test_a_report_extends_only_the_token_of_an_agent():
    async def expiries():
        engine = MemoryEngine(SYSTEM.executor)
        tokens = [TokenRecord(id, b"", Rights.WRITE, (), 0, 10, agent=agent) for id, agent in (("a", "n"), ("b", ""))]
        for token in tokens:
            await engine.transact(lambda txn, token=token: put_token(txn, token))
            await extend_token(engine, token.id, 30 * 86400 * 10**9)
        return engine.read(lambda txn: [find_token(txn, token.id).expires_s for token in tokens])

    assert asyncio.run(expiries()) == [37 * 86400, 10]


def test_the_key_of_another_kind_of_server_gets_no_token(cluster, dfs, tmp_path):
    with approved(cluster, dfs, tmp_path, ServerKind.EXPORTER) as exporter, pytest.raises(Unproven):
        exporter.renew()
    assert exporter.tokens(dfs) == []
