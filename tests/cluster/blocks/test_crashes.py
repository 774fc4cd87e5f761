"""Processes that are killed, restarted and lost: nothing acknowledged is missing."""

from __future__ import annotations

import http.client
import random
import threading
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

from tests.cluster.harness.plain_http import call, read_file
from tests.cluster.harness.real_cluster import MakeCluster, wait_until
from tests.deadline import DEADLINE_S


def test_everything_killed_after_acknowledged_writes(make_cluster: MakeCluster) -> None:
    seed = 7
    print("seed", seed)
    numbers = random.Random(seed)
    cluster = make_cluster(3)
    acknowledged: dict[str, bytes] = {}
    stop = threading.Event()

    def write(worker: int) -> None:
        for number in range(1000):
            if stop.is_set():
                return
            path, data = f"/fs/w{worker}-{number}", numbers.randbytes(numbers.choice([10, 4096, 200_000]))
            try:
                answer = call(cluster.url, "PUT", path, data)
            except OSError:
                return  # killed in the middle: nobody was told that it is there
            if answer.status == 201:
                acknowledged[path] = data

    threads = [threading.Thread(target=write, args=(worker,)) for worker in range(8)]
    for thread in threads:
        thread.start()
    wait_until(lambda: len(acknowledged) > 150, "a burst of acknowledged writes")
    for server in cluster.servers:
        server.kill()
    stop.set()
    for thread in threads:
        thread.join()
    for server in cluster.servers:
        server.start()
    cluster.wait_alive(3)
    for path, data in acknowledged.items():
        assert read_file(cluster.url, path).body == data, path
    assert call(cluster.url, "GET", "/cluster/fsck").json()["problems"] == []


def test_reads_go_on_without_a_datanode(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    data = b"still here" * 50_000
    call(cluster.url, "PUT", "/fs/file", data)
    cluster.datanodes[0].kill()
    cluster.wait_alive(2)
    for _ in range(12):
        assert read_file(cluster.url, "/fs/file").body == data
    assert call(cluster.url, "PUT", "/fs/other", b"written by two").json()["replicas"] == 2
    cluster.datanodes[0].start()
    cluster.wait_alive(3)
    lacking = cluster.datanodes[0]
    location = call(cluster.url, "GET", "/fs/other?redirect=false").json()["location"]
    path = location.split("/", 3)[3]
    assert call(lacking.url, "GET", f"/{path}").body == b"written by two"


def test_writes_need_enough_datanodes(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(2)
    assert call(cluster.url, "PUT", "/fs/two", b"2").json()["replicas"] == 2
    cluster.datanodes[0].kill()
    cluster.wait_alive(1)
    refused = call(cluster.url, "PUT", "/fs/one", b"1")
    assert (refused.status, refused.error) == (503, "ENODATANODES")
    assert call(cluster.url, "HEAD", "/fs/one").status == 404
    assert read_file(cluster.url, "/fs/two").body == b"2"


def test_a_cluster_of_one_datanode(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    assert call(cluster.url, "PUT", "/fs/single", b"1").json()["replicas"] == 1
    assert cluster.datanodes[0].stop() == 0
    cluster.wait_alive(0)
    assert call(cluster.url, "GET", "/fs/single").error == "ENODATANODES"
    assert call(cluster.url, "HEAD", "/fs/single").status == 200


PATIENT = dict.fromkeys(("DFS_SUSPECT_AFTER", "DFS_STALL_TIMEOUT"), str(DEADLINE_S)) | {"DFS_DEAD_AFTER": "3600"}
"""No datanode is given up since the machine is busy. One that is killed is missed at once all the same."""


def test_a_datanode_dies_during_uploads(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3, **PATIENT)
    data = random.Random(3).randbytes(1 << 20) * 100
    answers: list[int] = []

    def upload(number: int) -> None:
        answers.append(call(cluster.url, "PUT", f"/fs/up{number}", data).status)

    threads = [threading.Thread(target=upload, args=(number,)) for number in range(3)]
    for thread in threads:
        thread.start()
    victim = Path(cluster.datanodes[1].env["DFS_FS_ROOT"])
    wait_until(lambda: any(path.is_file() for path in (victim / "tmp").iterdir()), "a block is being written")
    cluster.datanodes[1].kill()
    for thread in threads:
        thread.join()
    assert answers == [201] * 3
    for number in range(3):
        assert read_file(cluster.url, f"/fs/up{number}").body == data


def test_a_datanode_that_was_left_behind_takes_the_place_of_one_that_dies(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3, **PATIENT)
    slow, victim, _ = cluster.datanodes
    data = random.Random(4).randbytes(1 << 20) * 48  # one block, of which no queue or socket has room for all
    with closing(http.client.HTTPConnection(urlsplit(cluster.url).netloc, timeout=DEADLINE_S)) as connection:
        slow.pause()
        connection.request("PUT", "/fs/up", data, {"Content-Length": str(len(data) + 1)})
        wait_until(lambda: "dropped from the write" in cluster.namenode.log.read_text(), "the others go on alone")
        slow.resume()
        victim.kill()
        connection.send(b"!")
        assert connection.getresponse().status == 201
    assert read_file(cluster.url, "/fs/up").body == data + b"!"


def test_a_second_start_finds_yesterdays_files(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    call(cluster.url, "PUT", "/fs/old", b"yesterday")
    for server in reversed(cluster.servers):
        assert server.stop() == 0
    for server in cluster.datanodes:  # before the namenode: they wait for it
        server.start()
    cluster.namenode.start()
    cluster.wait_alive(3)
    assert read_file(cluster.url, "/fs/old").body == b"yesterday"


def test_a_foreign_volume_is_refused(make_cluster: MakeCluster) -> None:
    one, other = make_cluster(1), make_cluster(1)
    stray = one.datanodes[0]
    assert stray.stop() == 0
    stray.env["DFS_NAMENODE_URL"] = other.url
    stray.start()
    assert stray.process is not None
    assert stray.process.wait(DEADLINE_S) == 1
    assert "belongs to" in stray.log.read_text().splitlines()[-1]


def test_a_volume_in_use_is_refused(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(2)
    twin = cluster.datanodes[1]
    assert twin.stop() == 0
    twin.env["DFS_FS_ROOT"] = cluster.datanodes[0].env["DFS_FS_ROOT"]
    twin.start()
    assert twin.process is not None
    assert twin.process.wait(DEADLINE_S) == 1
    assert "in use" in twin.log.read_text().splitlines()[-1]


def test_a_second_namenode_on_the_same_metadata_is_refused(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    second = cluster.datanodes[0]
    second.env = cluster.namenode.env | {"DFS_PORT": second.env["DFS_PORT"]}
    assert second.stop() == 0
    second.start()
    assert second.process is not None
    assert second.process.wait(DEADLINE_S) == 1
    assert "in use by another namenode" in second.log.read_text().splitlines()[-1]
