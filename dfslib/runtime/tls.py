"""TLS: the certificate that a process shows, and whose certificates it believes.

A context lives as long as its process; what its files hold by now, it is given at SIGHUP, for new connections.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from dfslib.config import ConfigError, load
from dfslib.runtime.server_name import SERVER_NAME, is_of_host, is_of_server

if TYPE_CHECKING:
    from dfslib.runtime.hangup import Rereads

NO_TLS: Final = "speaks no TLS: its URL may begin with http://"
_FOREIGN: Final = frozenset(
    {"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "UNKNOWN_PROTOCOL", "PACKET_LENGTH_TOO_LONG", "RECORD_LAYER_FAILURE"}
)
"""How OpenSSL calls an answer that is not TLS, by its version."""
_NOT_YET, _EXPIRED, _OTHER_HOST, _OTHER_ADDRESS = 9, 10, 62, 64
"""X509_V_ERR_* of openssl/x509_vfy.h."""


class TlsFiles(NamedTuple):
    """PEM files. `certificate`: None where none is shown. `key`: None where it is in the same file. `ca`: None for the
    CAs of the system. `mutual`: servers of the cluster are to show a certificate of `ca`. `knows_servers`: who connects
    is a server, and knows others by what `ca` says that they are, whatever their hosts are called."""

    certificate: Path | None = None
    key: Path | None = None
    ca: Path | None = None
    mutual: bool = False
    knows_servers: bool = False

    @classmethod
    def of(cls, settings: Mapping[str, Any]) -> TlsFiles:
        """A server's, as DFS_TLS_* say. Raises ConfigError where they do not go together."""
        certificate, key, ca, mutual = (settings[f"DFS_TLS_{name}"] for name in ("CERT", "KEY", "CA", "MUTUAL"))
        files = cls(certificate, key, ca, mutual, knows_servers=ca is not None)
        if files.certificate is None and files.key is not None:
            raise ConfigError("DFS_TLS_KEY is set, and DFS_TLS_CERT is not")
        if files.mutual and (files.certificate is None or files.ca is None):
            raise ConfigError("DFS_TLS_MUTUAL=1 needs DFS_TLS_CERT and DFS_TLS_CA")
        return files

    @property
    def scheme(self) -> str:
        """Of the server's own URL."""
        return "http" if self.certificate is None else "https"


NO_FILES: Final = TlsFiles()


class ServerTls:
    """For who is connected to. Raises ConfigError where the files are no good."""

    def __init__(self, files: TlsFiles, most: float = 0.0) -> None:
        """`most`: see TlsSite."""
        self.files: Final = files
        self.most: Final = most
        self.context: Final = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        if files.mutual:
            self.context.verify_mode = ssl.CERT_OPTIONAL  # clients show none
        self._load = partial(_load, self.context, files, believes=files.mutual)
        self._load()

    def rereads(self) -> Rereads:
        return {"certificate for serving": self._load}


class ClientTls:
    """For who connects: whom he believes, and what he shows where he is asked for a certificate. Raises ConfigError
    where the files are no good."""

    def __init__(self, files: TlsFiles = NO_FILES) -> None:
        self._files = files
        self._is_given = files.ca is not None or files.certificate is not None
        if self._is_given:
            _ = self.context

    @classmethod
    def of_environment(cls, env: Mapping[str, str] = os.environ, *, is_of_server: bool = False) -> ClientTls:
        """A client's. `is_of_server`: it has the files of a server, and shows the certificate. Raises ValueError."""
        try:
            found = load(env, "DFS_TLS_CA", *(("DFS_TLS_CERT", "DFS_TLS_KEY") if is_of_server else ()))
            return cls(TlsFiles(found.get("DFS_TLS_CERT"), found.get("DFS_TLS_KEY"), found["DFS_TLS_CA"]))
        except ConfigError as error:
            raise ValueError(str(error)) from None

    @cached_property
    def context(self) -> ssl.SSLContext:
        """Without files it is made when it is needed: the system has some hundred CAs."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if self._files.ca is None:
            context.load_default_certs()
        if self._files.knows_servers:
            context.check_hostname = False
            context.sslobject_class = _ToServer
        _load(context, self._files, believes=True)
        return context

    @property
    def ca_file(self) -> Path | None:
        """The file of trusted CAs; None for those of the system."""
        return self._files.ca

    @property
    def for_aiohttp(self) -> ssl.SSLContext | bool:
        """It has a context of its own where no files are given."""
        return self.context if self._is_given else True

    def rereads(self) -> Rereads:
        """CAs that are in their file no more are believed until the process ends."""
        if not self._is_given:
            return {}
        return {"certificates for connecting": partial(_load, self.context, self._files, believes=True)}


class _ToServer(ssl.SSLObject):
    """The connection of a server to another one."""

    def do_handshake(self) -> None:
        super().do_handshake()
        certificate, host = self.getpeercert(), self.server_hostname or ""
        if not is_of_server(certificate) and not is_of_host(certificate, host):
            error = ssl.SSLCertVerificationError(1, f"{host} shows a certificate for other names")
            error.verify_code, error.verify_message = _OTHER_HOST, f"neither for {host} nor for {SERVER_NAME}"
            raise error


def _load(context: ssl.SSLContext, files: TlsFiles, *, believes: bool) -> None:
    """Raises ConfigError, and then the context is as it was. `believes`: those whom the CAs have signed."""
    # What is no good is found out when the context has a part of it already: so another one is given it first.
    for one in (ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), context):
        if files.certificate is not None:
            try:
                one.load_cert_chain(files.certificate, files.key, _no_password)
            except (OSError, ValueError) as error:
                raise ConfigError(f"DFS_TLS_CERT={str(files.certificate)!r} {_why_not(error)}") from None
        if believes and files.ca is not None:
            try:
                one.load_verify_locations(files.ca)
            except OSError as error:
                raise ConfigError(f"DFS_TLS_CA={str(files.ca)!r} {_why_not(error)}") from None


def _no_password() -> str:
    raise ValueError("has an encrypted key, and nobody can be asked for its password")


def _why_not(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        if error.reason == "KEY_VALUES_MISMATCH":
            return "does not belong to the key"
        return "does not hold what it should, in PEM"
    return f"cannot be read: {error.strerror}" if isinstance(error, OSError) else str(error)


def why_no_tls(error: ssl.SSLError) -> str:
    """What is wrong with a server, as the rest of a sentence that begins with its URL; "" where that may pass."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code == _EXPIRED:
            return "shows a certificate that has expired"
        if error.verify_code == _NOT_YET:
            return "shows a certificate that is not valid yet: is the clock right?"
        if error.verify_code in (_OTHER_HOST, _OTHER_ADDRESS):
            return f"shows a certificate for other names: {error.verify_message.rstrip('.')}"
        cas = (
            "of DFS_TLS_CA"
            if os.environ.get("DFS_TLS_CA")
            else "that the system knows: DFS_TLS_CA names the file of others"
        )
        return f"shows a certificate that is not signed by a CA {cas}"
    if error.reason in _FOREIGN:
        return NO_TLS
    reason = error.reason or ""
    if "ALERT" in reason and ("CERTIFICATE" in reason or "UNKNOWN_CA" in reason):
        return "does not believe the certificate that it is shown: that of DFS_TLS_CERT"
    return ""
