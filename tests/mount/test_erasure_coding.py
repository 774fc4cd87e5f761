"""Real mounts read and write files while their blocks are encoded and their shards are lost."""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path
from random import Random

import requests

from tests.cluster.blocks.test_erasure_coding import six_domains, used_bytes
from tests.cluster.harness.real_cluster import Cluster, wait_until
from tests.mount.real_mount import MakeMount, run, run_python
from tests.mount.test_passthrough import open_until_copied

__all__ = ["six_domains"]

_READ_ACROSS_ENCODING = """
import hashlib, os, time, requests

def digest(f):
    os.posix_fadvise(f, 0, 0, os.POSIX_FADV_DONTNEED)
    return hashlib.sha256(b"".join(os.pread(f, 1 << 20, at << 20) for at in range(13))).hexdigest()

files = [os.open(path, os.O_RDONLY) for path in {paths!r}]
seen = set(map(digest, files))
requests.put({url!r} + "erasure/?after_s=0").raise_for_status()
while any(map(os.path.exists, {replicas!r})):
    seen.update(map(digest, files))
    time.sleep(0.1)
print(*seen.union(map(digest, files)))
"""


def test_files_stay_readable_and_writable(six_domains: Cluster, make_mount: MakeMount, room_for_copies: None) -> None:
    cluster, data = six_domains, Random(1).randbytes((12 << 20) + 1)
    requests.put(f"{cluster.url}fs/file", data, timeout=60).raise_for_status()
    wait_until(lambda: 3 * len(data) <= used_bytes(cluster) < 4 * len(data), "the file has its replicas")
    replicas = [str(path) for path in cluster.folder.glob("data*/blocks/*/*")]
    mount, direct = make_mount(cluster.url), make_mount(cluster.url, "-o", "ro,passthrough")
    open_until_copied(direct, "file")
    paths = [str(one.path / "file") for one in (mount, direct)]
    program = _READ_ACROSS_ENCODING.format(paths=paths, url=cluster.url, replicas=replicas)
    assert run_python(program, mount.path).split() == [sha256(data).hexdigest()]

    shards = list(cluster.folder.glob("data*/blocks/*/*"))
    first, second = (next(path for path in shards if _begins(path, data[at:])) for at in (0, 769 * 4096))
    with first.open("r+b") as file:
        file.write(b"damaged")
    next(one for one in cluster.datanodes if one.name == second.parents[2].name).kill()
    late = make_mount(cluster.url, "-o", "ro,passthrough")
    for one in (late, late, late, direct, mount):
        found = run("dd if=file iflag=nocache count=0 status=none; sha256sum < file", one.path)
        assert found.split()[0] == sha256(data).hexdigest()

    run("printf new | dd of=file bs=1 seek=5 conv=notrunc,fsync status=none", mount.path)
    assert requests.get(f"{cluster.url}fs/file", timeout=60).content == data[:5] + b"new" + data[8:]


def _begins(path: Path, data: bytes) -> bool:
    with path.open("rb") as file:
        return file.read(64) == data[:64]
