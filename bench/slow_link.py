"""Run a command in a new network namespace, in which the address FAR reaches this host after a delay. Needs root.

A TUN device takes the packets for FAR, and this process returns them with both addresses swapped. Unlike netem, that
needs no optional kernel module. It uses CPU time, so it also limits the bandwidth.
"""

from __future__ import annotations

import argparse
import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque
from typing import Final

from tests.cluster.harness.real_cluster import Cluster

FAR: Final = "10.9.0.2"
_NEAR: Final = "10.9.0.1"
_TUNSETIFF: Final = 0x400454CA
_IFF_TUN_NO_PI: Final = 0x1001
_MTU: Final = 65535


def command(round_trip_ms: float, inner: list[str]) -> list[str]:
    """Return the command line that runs `inner` in such a namespace."""
    return ["unshare", "--net", sys.executable, "-m", "bench.slow_link", str(round_trip_ms), *inner]


def delay_cluster(cluster: Cluster) -> str:
    """Inside the namespace, make a cluster that has not started use FAR for all traffic. Return the namenode's URL."""
    url = cluster.url.replace("127.0.0.1", FAR)
    for server in cluster.servers:
        server.env |= {"DFS_HOST": "0.0.0.0", "DFS_ADVERTISE_HOST": FAR, "DFS_AUTH": "open", "DFS_JOIN": "open"}
    for server in cluster.datanodes:
        server.env["DFS_NAMENODE_URL"] = url
    return url


def _relay(device: int, delay_s: float, child: subprocess.Popen[bytes]) -> None:
    queue: deque[tuple[float, bytes]] = deque()
    while queue or child.poll() is None:
        if select.select([device], [], [], max(0.0, queue[0][0] - time.monotonic()) if queue else 0.1)[0]:
            packet = os.read(device, _MTU)
            if packet[0] >> 4 == 4:  # swapping the addresses changes no checksum
                queue.append((time.monotonic() + delay_s, packet[:12] + packet[16:20] + packet[12:16] + packet[20:]))
        while queue and queue[0][0] <= time.monotonic():
            os.write(device, queue.popleft()[1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("round_trip_ms", type=float)
    parser.add_argument("inner", nargs=argparse.REMAINDER)
    args = parser.parse_args()
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"slow", _IFF_TUN_NO_PI))
    for step in ("link set lo up", f"address add {_NEAR} peer {FAR} dev slow", f"link set slow mtu {_MTU} up"):
        subprocess.run(["ip", *step.split()], check=True)
    with subprocess.Popen(args.inner) as child:
        _relay(device, args.round_trip_ms / 2000, child)
    sys.exit(child.returncode)


if __name__ == "__main__":
    main()
