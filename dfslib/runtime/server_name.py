"""The name by which the servers of a cluster recognize each other's certificates.

Servers reach each other at addresses that no certificate can list, such as those of containers. So the certificates
from `dfs ca` all contain one common name. Clients verify the host name as usual.
"""

from __future__ import annotations

import contextlib
import ipaddress
from collections.abc import Iterator, Mapping
from typing import Any, Final

SERVER_NAME: Final = "server.dfs.internal"
"""No public CA signs names under `.internal`."""

Certificate = Mapping[str, Any] | None
"""A verified peer certificate as `ssl` returns it; empty or None if the peer presented none."""


def is_of_server(certificate: Certificate) -> bool:
    """Return whether the certificate identifies a server of the cluster."""
    return SERVER_NAME in _names(certificate, "DNS")


def is_of_host(certificate: Certificate, host: str) -> bool:
    """Return whether the certificate is valid for this host name or IP address, including wildcards (RFC 9525, 6)."""
    with contextlib.suppress(ValueError):
        address = ipaddress.ip_address(host)
        return address in map(ipaddress.ip_address, _names(certificate, "IP Address"))
    wanted = host.lower()
    return not {wanted, f"*.{wanted.partition('.')[2]}"}.isdisjoint(map(str.lower, _names(certificate, "DNS")))


def _names(certificate: Certificate, kind: str) -> Iterator[str]:
    return (name for found, name in (certificate or {}).get("subjectAltName", ()) if found == kind)
