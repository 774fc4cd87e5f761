"""s3fs and pyarrow. Each runs in a process of its own, because both keep global state and threads."""

from __future__ import annotations

import sys

from tests.cluster.gateways.s3_clients.endpoint import Endpoint, make_tree, read_tree

S3FS = """
import os, sys, s3fs

url, bucket = sys.argv[1:]
fs = s3fs.S3FileSystem(endpoint_url=url, client_kwargs={"verify": os.environ.get("SSL_CERT_FILE")})
fs.put("tree", f"{bucket}/tree", recursive=True)
assert fs.glob(f"{bucket}/tree/a/**/l*") == [f"{bucket}/tree/a/deep/er/large"]
fs.get(f"{bucket}/tree", "back", recursive=True)

large = fs.cat_file(f"{bucket}/tree/a/deep/er/large")
with fs.open(f"{bucket}/log", "wb", block_size=5 << 20) as file:
    file.write(large)
with fs.open(f"{bucket}/log", "ab") as file:  # copies the object as the first part
    file.write(b"appended")
with fs.open(f"{bucket}/log") as file:
    file.seek(-10, os.SEEK_END)
    assert file.read() == large[-2:] + b"appended"
fs.mv(f"{bucket}/log", f"{bucket}/moved")
fs.rm(f"{bucket}/tree", recursive=True)
"""

PYARROW = """
import sys, pyarrow as pa, pyarrow.dataset as ds, pyarrow.fs, pyarrow.parquet as pq

url, bucket = sys.argv[1:]
fs = pyarrow.fs.S3FileSystem(endpoint_override=url, region="us-east-1")
rows = 1_500_000
table = pa.table({"id": range(rows), "part": pa.array([0, 1, 2] * (rows // 3), pa.int32())})

pq.write_table(table, f"{bucket}/one.parquet", filesystem=fs, compression="none")
assert fs.get_file_info(f"{bucket}/one.parquet").size > 10 << 20  # more than one part
fs.move(f"{bucket}/one.parquet", f"{bucket}/moved.parquet")
assert pq.read_table(f"{bucket}/moved.parquet", filesystem=fs).equals(table)

for _ in range(2):  # the second write deletes the files of the first
    pq.write_to_dataset(table, f"{bucket}/set", ["part"], filesystem=fs, existing_data_behavior="delete_matching")
dataset = ds.dataset(f"{bucket}/set", filesystem=fs, partitioning="hive")
assert dataset.count_rows() == rows
assert dataset.to_table(filter=ds.field("id") == 7).to_pylist() == [{"id": 7, "part": 1}]

fs.create_dir(f"{bucket}/kept/empty")
assert fs.get_file_info(f"{bucket}/kept/empty").type == pyarrow.fs.FileType.Directory
fs.delete_dir(f"{bucket}/set")
"""


def test_s3fs(endpoint: Endpoint) -> None:
    files = make_tree(endpoint.home / "tree")
    endpoint.run(sys.executable, "-c", S3FS, endpoint.url, endpoint.bucket)
    assert read_tree(endpoint.home / "back") == files
    assert endpoint.names() == ["moved"]
    assert endpoint.stored("moved") == files["a/deep/er/large"] + b"appended"


def test_pyarrow(endpoint: Endpoint) -> None:
    endpoint.run(sys.executable, "-c", PYARROW, endpoint.url, endpoint.bucket)
    assert endpoint.names() == ["kept", "moved.parquet"]
    assert endpoint.names("kept") == ["empty"]
