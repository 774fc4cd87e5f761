"""Times large files through a WebDAV and an S3 gateway in turns, and a PROPFIND of 10,000 entries.

python -m bench.webdav NAMENODE_URL WEBDAV_URL S3_URL, on a cluster that needs no token.
"""

from __future__ import annotations

import argparse
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from statistics import median
from urllib.parse import urlsplit

import boto3

from dfs import HttpNameNode

ENTRIES = 10_000


def timed(method: str, url: str, body: bytes | None = None, **headers: str) -> tuple[float, int]:
    """Return the seconds that a request takes, and the size of its answer."""
    parts, buffer, size = urlsplit(url), bytearray(1 << 20), 0
    with closing(HTTPConnection(parts.netloc, timeout=120)) as connection:
        began_s = time.perf_counter()
        connection.request(method, url.partition(parts.netloc)[2], body, headers)
        answer = connection.getresponse()
        while count := answer.readinto(buffer):
            size += count
        assert answer.status < 300, (method, parts.path, answer.status)
        return time.perf_counter() - began_s, size


def compare(urls: dict[str, dict[str, str]], size: int, rounds: int) -> None:
    data = os.urandom(size)
    for method, of_gateway in urls.items():
        rates: dict[str, list[float]] = {name: [] for name in of_gateway}
        for number in range(rounds):
            for name in sorted(of_gateway, reverse=bool(number % 2)):
                seconds, received = timed(method, of_gateway[name], data if method == "PUT" else None)
                assert received == (0 if method == "PUT" else size)
                rates[name].append(size / seconds / 1e6)
        ratios = [ours / theirs for ours, theirs in zip(rates["webdav"], rates["s3"], strict=True)]
        shown = ", ".join(f"{name} {median(values):.0f} MB/s" for name, values in rates.items())
        print(f"{method}: {shown}, ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


def list_many(url: str, rounds: int) -> None:
    timed("MKCOL", url)
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda number: timed("PUT", f"{url}/file-{number:05}.txt", b""), range(ENTRIES)))
    times = [timed("PROPFIND", url, Depth="1")[0] for _ in range(rounds)]
    print(f"PROPFIND of {ENTRIES} entries: {median(times):.2f} s ({min(times):.2f} to {max(times):.2f})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("namenode", "webdav", "s3"):
        parser.add_argument(name, type=lambda url: url.rstrip("/"))
    parser.add_argument("--mib", type=int, default=128)
    parser.add_argument("--rounds", type=int, default=7)
    args, bucket = parser.parse_args(), f"bench-{os.urandom(4).hex()}"
    with HttpNameNode(args.namenode) as dfs:
        key, top = dfs.create_s3_key(f"/buckets/{bucket}"), f"{args.webdav}/buckets/{bucket}"
        try:
            s3 = boto3.client(
                "s3", "us-east-1", endpoint_url=args.s3, aws_access_key_id=key.access_key,
                aws_secret_access_key=key.secret_key,
            )  # fmt: skip
            urls = {
                method: {
                    "webdav": f"{top}/webdav",
                    "s3": s3.generate_presigned_url(f"{method.lower()}_object", {"Bucket": bucket, "Key": "s3"}),
                }
                for method in ("PUT", "GET")
            }
            compare(urls, args.mib << 20, args.rounds)
            list_many(f"{top}/many", args.rounds)
        finally:
            dfs.revoke_token(key.access_key)
            dfs.rm(f"/buckets/{bucket}", recursive=True)


if __name__ == "__main__":
    main()
