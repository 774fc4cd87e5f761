"""Profiles: names for namenodes, in one file of the user's."""

from __future__ import annotations

import contextlib
import json
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

import msgspec

from dfslib.config import ConfigError, load
from dfslib.runtime.logins import config_folder

try:
    import fcntl
except ImportError:  # Windows has none: who changes profiles in two windows at once may lose one
    fcntl = None  # type: ignore[assignment]

_NAME: Final = re.compile(r"[\w][\w.@-]{0,63}")


class Profiles(msgspec.Struct):
    """URLs by name, and which is used where nothing else is said."""

    urls: dict[str, str] = {}
    default: str | None = None

    def url(self, name: str) -> str:
        """Raises ConfigError, which tells those that there are."""
        if name not in self.urls:
            known = f"; there are {', '.join(sorted(self.urls))}" if self.urls else "; add it with: dfs profile add"
            raise ConfigError(f"there is no profile {name!r}{known}")
        return self.urls[name]


def check_name(text: str) -> str:
    """Raises ValueError."""
    if not _NAME.fullmatch(text):
        raise ValueError(f"{text!r} is no name for a profile: letters, digits, '.', '-', '_' and '@'")
    return text


def place(env: Mapping[str, str]) -> Path:
    """Return the path of the file."""
    return config_folder(env) / "profiles.json"


def read(path: Path) -> Profiles:
    """Empty where there is no file. Raises ConfigError where it cannot be understood, and OSError."""
    try:
        found = json.loads(path.read_text())
        profiles = Profiles(dict(found["profiles"]), found.get("default"))
        if not all(isinstance(text, str) for pair in profiles.urls.items() for text in pair):
            raise TypeError
    except (FileNotFoundError, NotADirectoryError):
        return Profiles()
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise ConfigError(f"{path} is no list of profiles; mend it or remove it") from error
    return profiles


def namenode_url(url: str | None, profile: str | None, env: Mapping[str, str]) -> str:
    """Where `--url`, `--profile`, the environment and the default profile lead, the first of them that is there. Raises
    ConfigError, and OSError for a file that cannot be read."""
    if url is not None and profile is not None:
        raise ConfigError("either --url or --profile names the namenode, not both")
    if url is not None:
        try:
            return _checked(url)
        except ConfigError:
            raise ConfigError(f"--url {url!r} is no URL such as http://host:8180/") from None
    if profile is None and env.get("DFS_URL"):
        return _checked(env["DFS_URL"])
    name = profile if profile is not None else env.get("DFS_PROFILE") or None
    try:
        found = read(place(env))
    except PermissionError:  # as with sudo, where it is another user's; nothing is meant by it
        if name is not None:
            raise
        found = Profiles()
    name = name if name is not None else found.default
    return _checked("" if name is None else found.url(name))


def _checked(url: str) -> str:
    """An empty one is the default."""
    checked: str = load({"DFS_URL": url}, "DFS_URL")["DFS_URL"]
    return checked


@contextlib.contextmanager
def changing(path: Path) -> Iterator[Profiles]:
    """The profiles, written back at the end of the block, all or nothing. Others that change them wait."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with open(path.with_name("profiles.lock"), "w", opener=_private) as lock:
        if fcntl is not None:
            fcntl.flock(lock, fcntl.LOCK_EX)
        profiles = read(path)
        yield profiles
        new = path.with_name("profiles.json.new")
        with open(new, "w", opener=_private) as file:
            json.dump({"default": profiles.default, "profiles": profiles.urls}, file, indent=2)
            file.write("\n")
            file.flush()
            os.fsync(file.fileno())
        new.replace(path)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)
