"""Certificates: who believes whose, and that of what is read again while a server runs all is taken, or nothing."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest

from dfslib.cli import private_ca
from dfslib.config import ConfigError
from dfslib.runtime.tls import ClientTls, ServerTls, TlsFiles, why_no_tls
from tests.cluster.harness.tls_cluster import Authority


def shown(context: ssl.SSLContext) -> bytes | None:
    """The certificate that a client sees."""
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    return greet(client, context).getpeercert(binary_form=True)


def greet(client: ssl.SSLContext, server: ssl.SSLContext, host: str | None = None) -> ssl.SSLObject:
    """The connection as the client has it. Raises ssl.SSLError where it does not want it."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    asking = client.wrap_bio(to_client, to_server, server_hostname=host)
    answering = server.wrap_bio(to_server, to_client, server_side=True)
    for side in (asking, answering, asking):
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
    return asking


@pytest.mark.parametrize(
    ("names", "is_of_server", "host", "by_servers", "by_clients"),
    [
        (["localhost"], True, "10.0.1.7", True, False),
        (["localhost"], True, "localhost", True, True),
        (["localhost"], False, "10.0.1.7", False, False),
        (["10.0.1.7", "fd00::7"], False, "10.0.1.7", True, True),
        (["10.0.1.7", "fd00::7"], False, "fd00:0::7", True, True),
        (["10.0.1.7"], False, "10.0.1.8", False, False),
        (["*.example.com"], False, "Node1.example.com", True, True),
        (["*.example.com"], False, "a.node1.example.com", False, False),
        (["*.example.com"], False, "example.com", False, False),
        (["*.dfs.internal"], False, "10.0.1.7", False, False),
    ],
)
def test_servers_believe_their_ca_and_clients_the_name_of_the_host(
    tmp_path: Path, names: list[str], is_of_server: bool, host: str, by_servers: bool, by_clients: bool
) -> None:
    authority = Authority(tmp_path)
    authority.issue(tmp_path / "server.pem", *names, is_of_server=is_of_server)
    server = ServerTls(TlsFiles(tmp_path / "server.pem")).context
    for knows_servers, believes in ((True, by_servers), (False, by_clients)):
        client = ClientTls(TlsFiles(ca=authority.file, knows_servers=knows_servers)).context
        if believes:
            assert greet(client, server, host).getpeercert()
        else:
            with pytest.raises(ssl.SSLCertVerificationError) as caught:
                greet(client, server, host)
            assert "presents a certificate for other names" in why_no_tls(caught.value)


def test_a_new_certificate_waits_for_cas_that_are_good(tmp_path: Path) -> None:
    ca = private_ca.make(tmp_path)
    names = private_ca.parse_names(["localhost"])
    certificate, key = private_ca.issue(tmp_path, names, str(tmp_path / "server"), 1)
    other, other_key = private_ca.issue(tmp_path, names, str(tmp_path / "other"), 1)
    tls = ServerTls(TlsFiles(certificate, key, ca, mutual=True))
    (read_again,) = tls.rereads().values()
    before, good = shown(tls.context), ca.read_bytes()
    other.replace(certificate)
    other_key.replace(key)
    ca.write_bytes(b"-----BEGIN CERTIFICATE-----\n")
    with pytest.raises(ConfigError, match="DFS_TLS_CA"):
        read_again()
    assert shown(tls.context) == before is not None
    ca.write_bytes(good)
    read_again()
    assert shown(tls.context) not in (before, None)
