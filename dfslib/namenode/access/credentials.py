"""A namenode's TLS files and cluster secret, which are reloaded on SIGHUP."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from dfslib.runtime.hangup import Rereads
from dfslib.runtime.secret_file import read_secrets
from dfslib.runtime.tls import ClientTls, TlsFiles
from dfslib.security.keys import RootKey, root_of


class Credentials:
    """The credentials shared by the whole process. `secret` is the cluster secret, or None if none is set."""

    def __init__(self, settings: Mapping[str, Any], secret_file: str = "") -> None:
        """Load the TLS files and the cluster secret that `settings` name. Raises ConfigError."""
        self.tls: Final = ClientTls(TlsFiles.of(settings))
        secrets: tuple[bytes, ...] | None = settings["DFS_SECRET_FILE"]
        self.secret: Final = root_of(*secrets) if secrets is not None else None
        self._secret_file = secret_file

    def rereads(self, secrets: Callable[[], None]) -> Rereads:
        """Return the actions to run on SIGHUP. `secrets` reloads the cluster secret, and is included only if one is
        set.
        """
        return {**self.tls.rereads(), **({"secrets": secrets} if self.secret is not None else {})}

    def read_secrets(self) -> Sequence[RootKey]:
        """Read the cluster secrets from their file again. Raises ConfigError."""
        return read_secrets(self._secret_file)
