"""The same file operations through HTTP, `/tree`, S3, WebDAV and a mount, for the contract suite.

Paths are relative to one bucket's directory. A refusal raises `Refused` with the HTTP status.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import msgspec
import requests
from botocore.exceptions import ClientError

from dfs import HttpNameNode
from dfslib.model import FileType
from dfslib.wire import trees
from tests.cluster.harness.plain_http import Answer, call
from tests.cluster.harness.s3_gateway import Bucket
from tests.cluster.harness.webdav_gateway import Dav
from tests.deadline import DEADLINE_S


class Refused(Exception):
    def __init__(self, status: int) -> None:
        super().__init__(status)
        self.status = status


def checked(answer: Answer) -> Answer:
    if answer.status >= 300:
        raise Refused(answer.status)
    return answer


def streamed(url: str, **options: Any) -> BinaryIO:
    response = requests.get(url, stream=True, timeout=DEADLINE_S, **options)
    if not response.ok:
        response.close()
        raise Refused(response.status_code)
    return response.raw


class Http:
    def __init__(self, url: str, top: str, token: str) -> None:
        self.url, self.top, self.headers = url, top, {"Authorization": f"Bearer {token}"}

    def send(self, method: str, path: str, body: bytes | None = None, **headers: str) -> Answer:
        return checked(call(self.url, method, f"/fs{self.top}/{path}", body, **self.headers, **headers))

    def put(self, path: str, data: bytes, **headers: str) -> None:
        self.send("PUT", path, data, **headers)

    def announce(self, path: str, size: int) -> None:
        self.send("PUT", path, Content_Length=str(size), Expect="100-continue")

    def etag(self, path: str) -> str:
        return self.send("HEAD", path).headers["etag"]

    def open(self, path: str) -> BinaryIO:
        return streamed(f"{self.url}fs{self.top}/{path}", headers=self.headers)

    def copy(self, path: str, to: str) -> None:
        self.send("POST", f"{path}?op=copy&to={self.top}/{to}")

    def move(self, path: str, to: str) -> None:
        self.send("POST", f"{path}?op=rename&to={self.top}/{to}")

    def delete(self, path: str) -> None:
        self.send("DELETE", path)


class HttpInParts(Http):
    def put(self, path: str, data: bytes, **headers: str) -> None:
        upload = self.send("POST", f"{path}?op=upload").json()["upload"]
        try:
            self.send("POST", f"{path}?op=part&upload={upload}&offset=0", data)
            self.send("POST", f"{path}?op=commit&upload={upload}&size={len(data)}", **headers)
        except Refused:
            self.send("POST", f"{path}?op=abort&upload={upload}")
            raise

    def announce(self, path: str, size: int) -> None:
        self.send("POST", f"{path}?op=upload&size={size}")


class Tree(Http):
    def put(self, path: str, data: bytes) -> None:
        change = trees.Change(trees.Action.WRITE, path.encode(), FileType.FILE, trees.Metadata(), data)
        checked(
            call(self.url, "POST", f"/tree{self.top}", msgspec.msgpack.encode(trees.Batch([change])), **self.headers)
        )


@contextmanager
def boto_errors() -> Iterator[None]:
    try:
        yield
    except ClientError as error:
        raise Refused(error.response["ResponseMetadata"]["HTTPStatusCode"]) from None


class S3:
    def __init__(self, bucket: Bucket) -> None:
        self.bucket = bucket

    def put(self, path: str, data: bytes, **headers: str) -> None:
        checked(self.bucket.raw("PUT", path, data, **headers))

    def announce(self, path: str, size: int) -> None:
        checked(self.bucket.raw("PUT", path, Content_Length=str(size), Expect="100-continue"))

    def etag(self, path: str) -> str:
        return checked(self.bucket.raw("HEAD", path)).headers["etag"]

    def open(self, path: str) -> BinaryIO:
        return streamed(self.bucket.url("get_object", Key=path))

    def copy(self, path: str, to: str) -> None:
        with boto_errors():
            self.bucket.copy_object(Key=to, CopySource=f"{self.bucket.name}/{path}")

    def delete(self, path: str) -> None:
        checked(self.bucket.raw("DELETE", path))


class S3InParts(S3):
    def put(self, path: str, data: bytes, **headers: str) -> None:
        conditions = {name.replace("_", ""): value for name, value in headers.items()}
        with boto_errors():
            upload = self.bucket.begin(path)
            try:
                self.bucket.complete(upload, [self.bucket.part(upload, 1, data)], **conditions)
            except ClientError:
                self.bucket.abort_multipart_upload(**upload)
                raise


class WebDav:
    def __init__(self, dav: Dav) -> None:
        self.dav = dav

    def put(self, path: str, data: bytes, **headers: str) -> None:
        checked(self.dav.send("PUT", path, data, **headers))

    def announce(self, path: str, size: int) -> None:
        checked(self.dav.send("PUT", path, Content_Length=str(size), Expect="100-continue"))

    def etag(self, path: str) -> str:
        return checked(self.dav.send("HEAD", path)).headers["etag"]

    def open(self, path: str) -> BinaryIO:
        return streamed(f"{self.dav.url}{self.dav.top}/{path}", auth=("ann", self.dav.token))

    def copy(self, path: str, to: str) -> None:
        checked(self.dav.send("COPY", path, Destination=f"{self.dav.top}/{to}"))

    def move(self, path: str, to: str) -> None:
        checked(self.dav.send("MOVE", path, Destination=f"{self.dav.top}/{to}"))

    def delete(self, path: str) -> None:
        checked(self.dav.send("DELETE", path))


class Mounted:
    """What programs do on a mount to get the same effect: rsync's save by rename, `cp` and `mv`."""

    def __init__(self, top: Path) -> None:
        self.top = top

    def put(self, path: str, data: bytes) -> None:
        temporary = self.top / f"{path}.new"
        temporary.write_bytes(data)
        temporary.rename(self.top / path)

    def open(self, path: str) -> BinaryIO:
        try:
            return (self.top / path).open("rb", buffering=0)
        except FileNotFoundError:
            raise Refused(404) from None

    def copy(self, path: str, to: str) -> None:
        shutil.copyfile(self.top / path, self.top / to)

    def move(self, path: str, to: str) -> None:
        shutil.move(self.top / path, self.top / to)

    def delete(self, path: str) -> None:
        (self.top / path).unlink()


def read(via: Any, path: str) -> bytes:
    with via.open(path) as file:
        return file.read()


def make_tree(dfs: HttpNameNode, local: Path, remote: str, files: int) -> None:
    """Store a tree with subdirectories, links, attributes and this many further files."""
    (local / "sub/empty").mkdir(parents=True)
    for number in range(files):
        (local / "sub" / str(number)).write_text(str(number))
    (local / "a").write_bytes(os.urandom(300_000))
    (local / "a").chmod(0o640)
    (local / "sub/zz-same").hardlink_to(local / "a")
    (local / "link").symlink_to("sub/0")
    dfs.put(local, remote, archive=True)
    dfs.setxattr(f"{remote}/sub", "user.color", b"red")
    dfs.chown(f"{remote}/sub", 1000, 1001)
