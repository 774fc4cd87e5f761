"""A copy shares blocks without reading them, so it must know whether they still exist."""

from __future__ import annotations

import os
import shutil

import msgspec

from dfs import HttpNameNode
from dfslib.model import FileType
from dfslib.wire import trees
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import MakeCluster, wait_until
from tests.cluster.harness.s3_gateway import Bucket, error_of, running_gateway
from tests.cluster.harness.webdav_gateway import Dav, running_webdav

DATA = os.urandom(1 << 20)


def test_lost_file_replaces_no_good_one(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    with running_gateway(cluster) as s3, running_webdav(cluster) as webdav, HttpNameNode(cluster.url) as dfs:
        bucket = Bucket.create(s3, dfs.create_s3_key())
        bucket.put("lost/file", DATA)
        upload = bucket.begin("file")
        part = bucket.part(upload, 1, DATA)
        node, datanode = dfs.status().nodes[0].id, cluster.datanodes[0]
        datanode.kill()
        shutil.rmtree(datanode.env["DFS_FS_ROOT"])
        wait_until(lambda: dfs.status().nodes[0].state != "alive", "the datanode is missed")
        dfs.forget(node)
        datanode.start()
        cluster.wait_alive()
        bucket.put("file", b"good")

        top, source = bucket.path, f"{bucket.name}/lost/file"
        failures = [
            error_of(bucket.copy_object, Key="file", CopySource=source),
            error_of(bucket.upload_part_copy, **upload, PartNumber=2, CopySource=source),
            error_of(bucket.complete, upload=upload, parts=[part]),
        ]
        assert failures == [(500, "InternalError")] * 3
        assert call(cluster.url, "POST", f"/fs{top}/lost/file?op=copy&to={top}/file").error == "EIO"
        change = trees.Change(trees.Action.COPY, b"file", FileType.FILE, trees.Metadata())
        batch = msgspec.msgpack.encode(trees.Batch([change]))
        assert call(cluster.url, "POST", f"/tree{top}?source={top}/lost", batch).error == "EIO"
        assert Dav(webdav.url, top).status("COPY", "lost/file", Destination=f"{top}/file") == 500
        assert bucket.get("file") == b"good"
