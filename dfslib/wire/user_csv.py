"""Parses a list of users from CSV, as spreadsheets save it."""

from __future__ import annotations

import codecs
import csv
import io
import re
from collections.abc import Callable, Iterator
from typing import Any, Final

from dfslib.errors import InvalidArgument
from dfslib.model import UserRole
from dfslib.units import parse_size
from dfslib.wire.users import NewUserRequest

USERS_MAX: Final = 2000
"""The users of one file are created in one transaction, for which all other changes wait."""
BYTES_MAX: Final = 4 << 20
_DELIMITERS: Final = ",;\t|"
_ALIASES: Final = {
    "username": "name", "user": "name", "login": "name", "group": "groups", "dir": "directories",
    "dirs": "directories", "directory": "directories",
}  # fmt: skip
_TOTALS: Final = frozenset({"total", "totals", "subtotal", "sum"})
_BARE_QUOTA_MIN: Final = 1 << 20
"""A smaller number without a unit is surely not meant as bytes."""


def _number(text: str) -> int:
    if (found := re.fullmatch(r"([0-9]{1,10})(?:[.,]00?)?", text)) is None:  # 1.000 may mean 1 or 1000
        raise ValueError("must be a whole number without separators")
    return int(found[1])


def _role(text: str) -> UserRole:
    if text.lower() not in tuple(UserRole):
        raise ValueError("must be member or admin")
    return UserRole(text.lower())


def _quota(text: str) -> int | None:
    if text.lower() == "none":
        return None
    size = parse_size(" ".join(text.split()))  # spreadsheets put a no-break space before a unit
    if not size or (text[-1].isdigit() and size < _BARE_QUOTA_MIN):
        raise ValueError("must be a size with a unit, such as 50G, or none")
    return size


_COLUMNS: Final[dict[str, Callable[[str], object]]] = {
    "name": str,
    "groups": lambda text: re.findall(r"[^\s,;|]+", text),
    "role": _role,
    "quota": _quota,
    "uid": _number,
    "gid": _number,
    "home": str,
    "directories": lambda text: re.split(r"\s*[,;|\n]\s*(?=/)", text),
}


def parse_users(data: bytes) -> list[tuple[int, NewUserRequest]]:
    """Return each user with the number of its line. Raises InvalidArgument, which names the line.

    The header is the first row with the column `name`. Columns whose title begins with # are ignored.
    """
    columns, rows = _find_header(_decode(data))
    users = []
    for line, cells in rows:
        if any(cells):
            try:
                users.append((line, _user(columns, cells)))
            except ValueError as error:
                raise InvalidArgument(f"line {line}: {error}") from None
    if not 0 < len(users) <= USERS_MAX:
        raise InvalidArgument(f"the file must have 1 to {USERS_MAX} users below its header, but has {len(users)}")
    return users


def _decode(data: bytes) -> str:
    is_wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        return data.decode("utf-16" if is_wide else "utf-8-sig")
    except UnicodeDecodeError:
        raise InvalidArgument(
            'the file is not text in UTF-8: in Excel, use Save As with the type "CSV UTF-8 (Comma delimited)"'
        ) from None


def _rows(text: str, delimiter: str) -> Iterator[tuple[int, list[str]]]:
    reader, line = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, skipinitialspace=True), 1
    try:
        for cells in reader:
            yield line, [cell.strip() for cell in cells]
            line = reader.line_num + 1
    except csv.Error as error:
        raise InvalidArgument(f"line {line}: {error}") from None


def _column(title: str) -> str:
    name = re.sub(r"[\s_-]", "", title.lower())
    return _ALIASES.get(name, name)


def _find_header(text: str) -> tuple[list[str], Iterator[tuple[int, list[str]]]]:
    """Return the columns and the rows below them. The delimiter is the one that gives the header the most columns."""
    found = []
    for delimiter in _DELIMITERS:
        rows = _rows(text, delimiter)
        if header := next((row for row in rows if "name" in map(_column, row[1])), None):
            found.append((*header, rows))
    if not found:
        raise InvalidArgument(f"the file needs a header with the column name, and any of {_known()}")
    line, titles, rows = min(found, key=lambda one: (one[0], -len(one[1])))
    columns = list(map(_column, titles))
    for title, column in zip(titles, columns, strict=True):
        if column in _COLUMNS and columns.count(column) > 1:
            raise InvalidArgument(f"line {line}: two columns mean {column}: put # before the title of one to ignore it")
        if column and column not in _COLUMNS and not column.startswith("#"):
            raise InvalidArgument(
                f"line {line}: unknown column {title[:64]!r}: use name, {_known()}, or put # before it to ignore it"
            )
    return columns, rows


def _known() -> str:
    return ", ".join(column for column in _COLUMNS if column != "name")


def _user(columns: list[str], cells: list[str]) -> NewUserRequest:
    fields: dict[str, Any] = {}
    for index, cell in enumerate(cells):
        column = columns[index] if index < len(columns) else ""
        if cell and not column:
            raise ValueError(f"{cell[:64]!r} is in no column: put quotes around a cell that contains the delimiter")
        if cell and column in _COLUMNS:
            try:
                fields[column] = _COLUMNS[column](cell)
            except ValueError as error:
                raise ValueError(f"the {column} {cell[:64]!r} {error}") from None
    if "name" not in fields:
        raise ValueError("the name is missing")
    if _column(fields["name"]) == "name" and [_column(cell) for cell in cells] == columns:
        raise ValueError("the header is repeated: remove this line")
    if fields["name"].lower() in _TOTALS:
        raise ValueError(f"{fields['name']!r} looks like a row of totals: remove it, or use `dfs user add`")
    if "\n" in fields.get("home", ""):
        raise ValueError("the home has a line break: check the quotes")
    return NewUserRequest(**fields)
