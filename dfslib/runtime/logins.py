"""The tokens that `dfs login` stores: one private file for each namenode address.

A file has the token on its first line and `admin`, `limited` or `user` on its second. It is replaced by a rename, so
readers and concurrent writers need no lock.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote, unquote, urlsplit

from dfslib.config import check_token
from dfslib.server_urls import DEFAULT_PORT, place_of, server_url

with contextlib.suppress(ImportError):  # Windows has no sudo to look for
    import pwd

_READ_BYTES: Final = 8192
"""More than any stored login has."""
_NAME_MAX: Final = 100
"""The namenode's limit on the name of a token."""


class Login(NamedTuple):
    """A stored token. A user's login is never `is_admin`, so no admin token from Docker replaces it when it ends."""

    token: str
    is_admin: bool
    is_of_user: bool = False

    def __repr__(self) -> str:
        return f"Login(is_admin={self.is_admin})"


def config_folder(env: Mapping[str, str] = os.environ) -> Path:
    """Return the user's configuration folder (XDG Base Directory Specification, which ignores relative paths)."""
    folder = Path(env.get("XDG_CONFIG_HOME", ""))
    if not folder.is_absolute():
        try:
            folder = Path.home() / ".config"
        except RuntimeError:  # a user in a container may have no home
            folder = Path("/.config")
    return folder / "dfs"


def file_of(url: str) -> Path:
    """Return the path of the file that stores this user's login for the namenode at `url`.

    URLs that differ in scheme, host, port or path get different files.
    """
    return _own_folder() / _file_name(url)


def make_folder() -> Path:
    """Create this user's folder of logins if it is missing, and return it. Raises OSError."""
    folder = _own_folder()
    folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    folder.mkdir(mode=0o700, exist_ok=True)
    return folder


def _own_folder() -> Path:
    folder = config_folder()
    if sudo_user() is not None and _owner(folder) != 0:
        # `sudo -E` keeps the caller's home. Files that root left there would lock the caller out of the folder.
        folder = Path(pwd.getpwuid(0).pw_dir, ".config", "dfs")
    return folder / "tokens"


def find(url: str) -> Login | None:
    """Return the stored login for a namenode, or None. Raises OSError.

    Under sudo, return the newer of root's login and the invoking user's.
    """
    found = [_read(file_of(url))]
    if (caller := sudo_user()) is not None:
        for folder in (config_folder(), Path(caller.pw_dir, ".config", "dfs")):
            with contextlib.suppress(PermissionError):  # root cannot read a home on NFS
                found.append(_read(folder / "tokens" / _file_name(url), caller.pw_uid))
    newest = max(filter(None, found), default=None)
    return None if newest is None else newest[1]


def store(urls: Sequence[str], login: Login) -> None:
    """Store a login for each of these addresses. Raises OSError."""
    kind = "user" if login.is_of_user else "admin" if login.is_admin else "limited"
    for url in urls:
        _write(file_of(url), f"{login.token}\n{kind}\n")


def find_device(url: str, user: str) -> str:
    """Return the device proof from a user's last login with a password, or "". Raises OSError."""
    found = _read(_device_file(url, user))
    return "" if found is None else found[1].token


def store_device(urls: Sequence[str], user: str, proof: str) -> None:
    """Store a device proof, which outlives the login and grants nothing but password attempts. Raises OSError."""
    for url in urls:
        _write(_device_file(url, user), f"{proof}\n")


def _device_file(url: str, user: str) -> Path:
    from hashlib import sha256  # as in `_write`

    key = f"{_file_name(url)} {user.strip().lower()}".encode(errors="replace")
    return _own_folder() / f"device-{sha256(key).hexdigest()[:32]}"


def _write(path: Path, text: str) -> None:
    import tempfile  # every command imports this module, and few store a login

    fd, temporary = tempfile.mkstemp(dir=make_folder(), prefix=".new-")  # mode 0600
    try:
        with os.fdopen(fd, "w") as file:
            file.write(text)
            file.flush()
            os.fsync(fd)
        Path(temporary).replace(path)
    finally:
        Path(temporary).unlink(missing_ok=True)


def remove(url: str) -> bool:
    """Remove this user's login for a namenode, and return whether there was one. Raises OSError."""
    try:
        file_of(url).unlink()
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


def stored_urls() -> list[str]:
    """Return the URLs for which this user has a login, the newest first. Raises OSError."""
    urls = []
    for file in sorted(_own_folder().glob("http*+*+*"), key=lambda file: -file.stat().st_mtime_ns):
        scheme, host, port, *path = map(unquote, file.name.split("+"))
        if port.isdecimal():
            urls.append(server_url(host, int(port), scheme) + "".join(path).lstrip("/"))
    return urls


def as_typed(urls: Sequence[str]) -> str:
    """Return the shortest HOST argument of `dfs login` that means these URLs."""
    return ",".join(map(_as_typed, urls))


def token_name() -> str:
    """Return `user@host`, which names the tokens that are created for this user."""
    import socket  # as in `_write`
    from getpass import getuser

    try:
        user = getuser()
    except (KeyError, OSError):  # a uid without an entry in /etc/passwd
        user = "unknown"
    return "".join(filter(str.isprintable, f"{user}@{socket.gethostname()}"))[:_NAME_MAX]


def _as_typed(url: str) -> str:
    parts = urlsplit(url)
    if parts.scheme != "http" or parts.path.strip("/") or parts.port is None:
        return url
    return parts.netloc.removesuffix(f":{DEFAULT_PORT}")


def _file_name(url: str) -> str:
    """Return a name such as `http+nas+8180`. Quoting escapes `+`, so no two addresses share a name."""
    parts = urlsplit(url)
    fields = (parts.scheme, *place_of(url), parts.path.rstrip("/"))
    return "+".join(quote(str(field), safe="") for field in fields).removesuffix("+")


def _read(path: Path, owner: int | None = None) -> tuple[int, Login] | None:
    """Return the file's time and login, or None if it has none or does not belong to `owner`."""
    try:
        with path.open("rb") as file:
            status = os.fstat(file.fileno())
            words = file.read(_READ_BYTES).decode("utf-8-sig", "replace").split()
    except (FileNotFoundError, NotADirectoryError):
        return None
    if not words or owner not in (None, status.st_uid):
        return None
    try:
        return status.st_mtime_ns, Login(check_token(words[0]), words[1:] == ["admin"], words[1:] == ["user"])
    except ValueError:  # the next login replaces a damaged file
        return None


def sudo_user() -> pwd.struct_passwd | None:
    """Return the user who ran this process as root through sudo."""
    uid = os.environ.get("SUDO_UID", "")
    if os.name != "posix" or os.geteuid() != 0 or not uid.isdecimal() or int(uid) == 0:
        return None
    try:
        return pwd.getpwuid(int(uid))
    except KeyError:
        return None


def _owner(path: Path) -> int:
    """Return the owner of a path, or of its nearest ancestor that exists."""
    for candidate in (path, *path.parents):
        with contextlib.suppress(OSError):
            return candidate.stat().st_uid
    return 0
