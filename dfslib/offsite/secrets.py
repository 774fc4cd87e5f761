"""Loads a repository's password and keys, which reach restic only through its environment."""

from __future__ import annotations

import errno
import os
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from dfslib.runtime.shown_token import decode_text

_FILE_MAX: Final = 64 << 10
_LINE: Final = re.compile(r"(?:export\s+)?([A-Za-z_]\w*)\s*=\s*([^\0]*)", re.ASCII)
_PASSWORDS: Final = ("RESTIC_PASSWORD", "RESTIC_PASSWORD_FILE", "RESTIC_PASSWORD_COMMAND")
_OVERRIDDEN: Final = ("DFS_", "RESTIC_REPOSITORY", "RESTIC_HOST")
_SECRET_NAME: Final = re.compile(r"PASS|SECRET|KEY|TOKEN|SAS", re.IGNORECASE)
_SECRET_MIN: Final = 4
"""Hiding shorter values would garble messages."""
_OPTIONS: Final = "RESTIC_OPTIONS"


class Secrets:
    """The environment of restic, and the extra arguments from its variable RESTIC_OPTIONS. Raises OSError."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        self.environment: Final = {name: value for name, value in variables.items() if not name.startswith(_OVERRIDDEN)}
        if variables.get("RESTIC_PASSWORD", "").endswith("\r"):  # it would become part of a new repository's password
            advice = "give the file with --secrets, or save it with Unix line endings"
            raise OSError(errno.EINVAL, f"RESTIC_PASSWORD ends with a carriage return: {advice}")
        try:
            self.options: Final = shlex.split(variables.get(_OPTIONS, ""))
        except ValueError:
            raise OSError(errno.EINVAL, f"{_OPTIONS} has an unclosed quote") from None
        hidden = (
            value for name, value in variables.items() if _SECRET_NAME.search(name) and not name.endswith("_FILE")
        )
        self._hidden = sorted((value for value in hidden if len(value) >= _SECRET_MIN), key=len, reverse=True)

    def redact(self, text: str) -> str:
        """Remove the secrets from a message. A server may repeat a key in its error."""
        for value in self._hidden:
            text = text.replace(value, "...")
        return text


def load_secrets(job: str, file: Path | None, folder: Path) -> Secrets:
    """Return the secrets in `file`, or else in JOB.env or default.env in `folder`, or else in the environment.

    Raises OSError if the file is invalid, or there is no password.
    """
    usual = [folder / f"{name}.env" for name in (job, "default") if name]
    file = file or next((one for one in usual if one.exists()), None)
    variables, given = dict(os.environ), {} if file is None else _parse(file)
    if any(map(given.get, _PASSWORDS)):  # restic would prefer an inherited password file to the given password
        variables = {name: value for name, value in variables.items() if name not in _PASSWORDS}
    variables |= given
    if not any(map(variables.get, _PASSWORDS)):
        raise OSError(
            errno.EINVAL,
            f"the repository's password is missing: put RESTIC_PASSWORD=... and its keys in {file or usual[0]}, "
            "or name another file with --secrets",
        )
    return Secrets(variables)


def _parse(file: Path) -> dict[str, str]:
    """Read lines of the form NAME=VALUE. A value is literal, except for a pair of quotes around it."""
    with file.open("rb") as opened:
        data = opened.read(_FILE_MAX + 1)
    text = decode_text(data)
    if len(data) > _FILE_MAX or "\ufffd" in text:
        raise OSError(errno.EINVAL, "a secrets file must be UTF-8 text of at most 64 KiB", str(file))
    variables = {}
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if not line or line.startswith("#"):
            continue
        if (found := _LINE.fullmatch(line)) is None:
            raise OSError(errno.EINVAL, f"line {number} is not of the form NAME=VALUE", str(file))
        name, value = found.groups()
        is_quoted = len(value) >= 2 and value[0] == value[-1] and value[0] in "'\""
        variables[name] = value[1:-1] if is_quoted else value
    return variables
