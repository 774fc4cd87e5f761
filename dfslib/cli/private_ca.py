"""A private CA, stored as `ca.crt` and `ca.key` in a directory, and the certificates that it issues.

Existing files are never overwritten, because servers may be using them.
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import os
import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from dfslib.runtime.server_name import SERVER_NAME
from dfslib.runtime.system import DISK

_CERTIFICATE: Final = "ca.crt"
_KEY: Final = "ca.key"
_CA_DAYS: Final = 3650
_EARLY: Final = timedelta(hours=1)
"""Certificates are backdated by this much to allow for clock skew."""
_NAME_MAX: Final = 64
"""Maximum length of a common name (RFC 5280, appendix A.1)."""
_LABEL: Final = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_HOST: Final = re.compile(rf"(\*\.)?{_LABEL}(\.{_LABEL})*", re.ASCII)


def parse_names(texts: Sequence[str]) -> list[x509.GeneralName]:
    """Parse host names and IP addresses into subject alternative names. Raises ValueError for anything else."""
    return [_parse_name(text) for text in texts]


def _parse_name(text: str) -> x509.GeneralName:
    with contextlib.suppress(ValueError):
        return x509.IPAddress(ipaddress.ip_address(text))
    # A name that ends in a number is a mistyped address.
    if len(text) > 253 or not _HOST.fullmatch(text) or text.rpartition(".")[2].isdigit():
        raise ValueError(f"{text!r} is neither an IP address nor a host name such as node1 or *.example.org")
    return x509.DNSName(text)


def make(folder: Path) -> Path:
    """Create a CA in `folder` and return the path of its certificate. Raises FileExistsError if there is one."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"DFS CA {os.urandom(4).hex()}")])
    builder = _builder(name, name, key, key, _CA_DAYS)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    builder = builder.add_extension(_usage(signs_certificates=True), critical=True)
    _store(folder / _CERTIFICATE, builder.sign(key, hashes.SHA256()), folder / _KEY, key)
    return folder / _CERTIFICATE


def issue(folder: Path, names: Sequence[x509.GeneralName], prefix: str, days: int) -> tuple[Path, Path]:
    """Issue a certificate for TLS server and client authentication. Return the paths of it and its new key.

    Raises FileNotFoundError if `folder` has no CA, and FileExistsError if an output file exists.
    """
    authority, authority_key = _open(folder)
    certificate, key_file = Path(f"{prefix}.crt"), Path(f"{prefix}.key")
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, str(names[0].value)[:_NAME_MAX])])
    builder = _builder(subject, authority.subject, key, authority_key, days)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(_usage(signs_certificates=False), critical=True)
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    all_names = [*names, x509.DNSName(SERVER_NAME)]
    builder = builder.add_extension(x509.SubjectAlternativeName(all_names), critical=False)
    _store(certificate, builder.sign(authority_key, hashes.SHA256()), key_file, key)
    return certificate, key_file


def _open(folder: Path) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    """Load the CA's certificate and key. Raises OSError if they are missing or invalid."""
    try:
        text, key_text = (folder / _CERTIFICATE).read_bytes(), (folder / _KEY).read_bytes()
    except FileNotFoundError as error:
        raise FileNotFoundError(errno.ENOENT, "no CA found: create one with `dfs ca init`", error.filename) from None
    try:
        certificate = x509.load_pem_x509_certificate(text)
        key = serialization.load_pem_private_key(key_text, None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        key = None
    if not isinstance(key, ec.EllipticCurvePrivateKey) or certificate.public_key() != key.public_key():
        raise OSError(errno.EINVAL, "ca.crt and ca.key are not a matching pair from `dfs ca init`", str(folder))
    return certificate, key


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    issuer_key: ec.EllipticCurvePrivateKey,
    days: int,
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder().subject_name(subject).issuer_name(issuer)
    builder = builder.public_key(key.public_key()).serial_number(x509.random_serial_number())
    builder = builder.not_valid_before(now - _EARLY).not_valid_after(now + timedelta(days=days))
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    of_issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key())
    return builder.add_extension(of_issuer, critical=False)


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _store(
    certificate_file: Path, certificate: x509.Certificate, key_file: Path, key: ec.EllipticCurvePrivateKey
) -> None:
    """Write both the certificate and the key, or neither. Raises FileExistsError if either file exists."""
    for path in (certificate_file, key_file):
        if path.exists():
            raise FileExistsError(errno.EEXIST, "already exists and will not be overwritten", str(path))
    encoding, no_password = serialization.Encoding.PEM, serialization.NoEncryption()
    key_text = key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, no_password)
    DISK.replace_file(key_file, key_text, private=True)
    try:
        DISK.replace_file(certificate_file, certificate.public_bytes(encoding))
    except BaseException:
        key_file.unlink()
        raise
