"""A WebDAV gateway for tests, and a client that sends requests just as they are written."""

from __future__ import annotations

import os
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from hashlib import sha256
from http.client import HTTPConnection
from pathlib import Path
from xml.etree.ElementTree import Element

from defusedxml.ElementTree import fromstring

from tests.cluster.harness.group import Group
from tests.cluster.harness.plain_http import Answer, call
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.s3_gateway import S3Gateway, running_gateway
from tests.deadline import DEADLINE_S

D = "{DAV:}"


@contextmanager
def running_webdav(cluster: Cluster | Group, name: str = "webdav", **settings: str) -> Iterator[S3Gateway]:
    with running_gateway(cluster, name, DFS_NODE_CLASS="webdav_node.WebDavNode", **settings) as gateway:
        yield gateway
        assert "Traceback" not in gateway.log.read_text() + cluster.logs()


def lock_info(scope: str = "exclusive", owner: str = "ann") -> bytes:
    return (
        f'<D:lockinfo xmlns:D="DAV:"><D:lockscope><D:{scope}/></D:lockscope><D:locktype><D:write/></D:locktype>'
        f"<D:owner><D:href>{owner}</D:href></D:owner></D:lockinfo>"
    ).encode()


def update(properties: str) -> bytes:
    return f'<D:propertyupdate xmlns:D="DAV:"><D:set><D:prop>{properties}</D:prop></D:set></D:propertyupdate>'.encode()


def properties_in(answer: Answer, status: int = 200) -> dict[str, dict[str, Element]]:
    """Return the properties that have this status, by href and tag."""
    assert answer.status == 207, answer
    return {
        response.findtext(f"{D}href"): {
            one.tag: one
            for group in response.iterfind(f"{D}propstat")
            if f" {status} " in group.findtext(f"{D}status")
            for one in group.find(f"{D}prop")
        }
        for response in fromstring(answer.body)
    }


@dataclass(frozen=True)
class Dav:
    """A client whose paths are relative to `top`."""

    url: str
    top: str = ""
    token: str = ""

    @classmethod
    def in_new_directory(cls, url: str, token: str = "") -> Dav:
        made = cls(url, f"/d{os.urandom(4).hex()}", token)
        assert made.status("MKCOL", "") == 201
        return made

    def send(self, method: str, path: str, body: bytes | None = None, **headers: str) -> Answer:
        if self.token:
            headers["Authorization"] = f"Basic {b64encode(f'ann:{self.token}'.encode()).decode()}"
        return call(self.url, method, f"{self.top}/{path}", body, **headers)

    def status(self, method: str, path: str, body: bytes | None = None, **headers: str) -> int:
        return self.send(method, path, body, **headers).status

    def transfer(self, method: str, path: str, to: str, **headers: str) -> int:
        return self.status(method, path, Destination=f"{self.url}{self.top}/{to}", **headers)

    def put(self, path: str, data: bytes = b"data", **headers: str) -> None:
        assert self.status("PUT", path, data, **headers) in (201, 204)

    def put_chunked(self, path: str, data: bytes, **headers: str) -> int:
        body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(data), data)
        connection = HTTPConnection(self.url.removeprefix("http://"), timeout=DEADLINE_S)
        with closing(connection):
            named = {name.replace("_", "-"): value for name, value in headers.items()}
            connection.request("PUT", f"{self.top}/{path}", body, {"Transfer-Encoding": "chunked", **named})
            return connection.getresponse().status

    def get(self, path: str) -> bytes:
        answer = self.send("GET", path)
        assert answer.status == 200, answer
        return answer.body

    def find(self, path: str, properties: str = "", depth: str = "0") -> dict[str, dict[str, Element]]:
        body = f'<propfind xmlns="DAV:"><prop>{properties}</prop></propfind>'.encode() if properties else None
        return properties_in(self.send("PROPFIND", path, body, Depth=depth))

    def members(self, path: str = "") -> list[str]:
        own, *members = self.find(path, depth="1")
        return [href.removeprefix(own) for href in members]

    def lock(self, path: str, scope: str = "exclusive", **headers: str) -> str:
        """Take a lock, and return its token in angle brackets."""
        answer = self.send("LOCK", path, lock_info(scope), **headers)
        assert answer.status in (200, 201), answer
        return answer.headers["lock-token"]

    def unlock(self, path: str, token: str) -> None:
        assert self.status("UNLOCK", path, Lock_Token=token) == 204


def make_tree(top: Path) -> None:
    (top / "empty directory").mkdir(parents=True)
    (top / "a/b").mkdir(parents=True)
    for name, size in {"empty": 0, "a/é €&<>'%41#?+;.txt": 10, "a/b/medium": 70_000, "large": 20 << 20}.items():
        (top / name).write_bytes(os.urandom(size))


def contents_of(top: Path) -> dict[Path, str | None]:
    return {
        one.relative_to(top): None if one.is_dir() else sha256(one.read_bytes()).hexdigest() for one in top.rglob("*")
    }
