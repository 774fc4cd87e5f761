"""Traffic by token, in /metrics and `dfs top`."""

from __future__ import annotations

import json

import pytest
import requests

from dfslib.cli.main import main
from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.real_cluster import wait_until

SIZE = 3 << 20


def test_bytes_from_datanodes_count_for_the_token(make_cluster, monkeypatch, capfdbinary):
    cluster = make_cluster(2)
    admin = make_admin(cluster)

    def get(path, token):
        return requests.get(cluster.url + path, headers={"Authorization": f"Bearer {token}"}, timeout=30)

    with HttpNameNode(cluster.url, token=admin) as dfs:
        dfs.makedirs("/job")
        made = dfs.create_token("/job", name='the "job"')
        label = made.token.split("_")[1]

        def counted(wanted=label):
            return next(((row.read_bytes, row.written_bytes) for row in dfs.traffic().tokens if row.id == wanted), None)

        with HttpNameNode(cluster.url, token=made.token) as job:
            job.write_bytes("/job/large", bytes(SIZE))
            job.write_bytes("/job/small", bytes(100))
            job.read_bytes("/job/small")
            job.read_bytes("/job/large")
            with pytest.raises(PermissionError):
                job.traffic()
        archive = len(get("fs/job?archive=tar", made.token).content)
        wait_until(lambda: counted() == (SIZE + 100 + archive, SIZE + 100), "all bytes are counted once")

        location = get("fs/job/large?redirect=false", made.token).json()["location"]
        requests.get(location.replace(f"by={label}", "by=invented"), timeout=30).raise_for_status()
        wait_until(lambda: counted("other") == (SIZE, 0), "an invented id gets no series")

    assert get("metrics", made.token).status_code == 403
    assert (
        f'dfs_token_written_bytes_total{{id="{label}",token="the \\"job\\""}} 3.145828e+06'
        in get("metrics", admin).text
    )
    monkeypatch.setenv("DFS_URL", cluster.url)
    monkeypatch.setenv("DFS_TOKEN", admin)
    assert main(["top", "--json", "-d", "1"]) == 0
    (row,) = (row for row in json.loads(capfdbinary.readouterr().out)["clients"] if row["id"] == label)
    assert (row["written_bytes"], row["written_bytes_per_s"], row["name"]) == (SIZE + 100, 0, 'the "job"')
