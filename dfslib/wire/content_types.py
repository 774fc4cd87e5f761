"""Derives a stored file's Content-Type and security headers from its name.

The types come from our own table and Python's built-in one. The system's table differs between machines, so a file's
type would depend on the datanode that serves it.
"""

from __future__ import annotations

import mimetypes
from collections.abc import Mapping
from functools import lru_cache
from types import MappingProxyType
from typing import Final
from urllib.parse import quote_from_bytes

OCTETS: Final = "application/octet-stream"
_ATTR_CHAR: Final = "!#$&+-.^_`|~"
"""The characters besides letters and digits that RFC 8187 leaves unescaped in an extended parameter."""

_PLAIN: Final = (
    "bash bat bib c cc cfg cmd conf cpp cs csh cxx diff dockerfile env fish go gradle h hh hpp hxx ini ipp java jl kt "
    "ksh log lua m4 make mk nfo out patch php pl pm properties ps1 py pyi pyx r rb rs rst scala service sh sql srt "
    "swift tcl tex tf toml txt vb vim yaml yml zsh"
)
"""Extensions of text files that browsers should display rather than download."""
_TYPES: Final = {
    **dict.fromkeys(_PLAIN.split(), "text/plain"),
    "7z": "application/x-7z-compressed",
    "avif": "image/avif",
    "bmp": "image/bmp",
    "css": "text/css",
    "csv": "text/csv",
    "epub": "application/epub+zip",
    "flac": "audio/flac",
    "geojson": "application/geo+json",
    "gif": "image/gif",
    "htm": "text/html",
    "html": "text/html",
    "ico": "image/vnd.microsoft.icon",
    "ipynb": "application/json",
    "jpeg": "image/jpeg",
    "jpg": "image/jpeg",
    "js": "text/javascript",
    "json": "application/json",
    "jsonl": "text/plain",
    "m4a": "audio/mp4",
    "markdown": "text/markdown",
    "md": "text/markdown",
    "mjs": "text/javascript",
    "mkv": "video/x-matroska",
    "mp3": "audio/mpeg",
    "mp4": "video/mp4",
    "ndjson": "text/plain",
    "oga": "audio/ogg",
    "ogg": "audio/ogg",
    "ogv": "video/ogg",
    "opus": "audio/ogg",
    "otf": "font/otf",
    "parquet": "application/vnd.apache.parquet",
    "pdf": "application/pdf",
    "png": "image/png",
    "svg": "image/svg+xml",
    "tsv": "text/tab-separated-values",
    "ttf": "font/ttf",
    "wasm": "application/wasm",
    "wav": "audio/wav",
    "weba": "audio/webm",
    "webm": "video/webm",
    "webp": "image/webp",
    "woff": "font/woff",
    "woff2": "font/woff2",
    "xht": "application/xhtml+xml",
    "xhtml": "application/xhtml+xml",
    "xml": "text/xml",
    "xsl": "text/xml",
    "xslt": "text/xml",
    "zip": "application/zip",
    "zst": "application/zstd",
}
_NAMES: Final = frozenset({"readme", "license", "copying", "changelog", "authors", "makefile", "dockerfile", "news"})
_COMPRESSED: Final = {"gzip": "application/gzip", "bzip2": "application/x-bzip2", "xz": "application/x-xz"}
_PYTHONS: Final = mimetypes.MimeTypes()
"""Python's built-in table, without the system's files."""

_SANDBOXED: Final = frozenset({"text/html", "text/xml", "application/xml", "application/xhtml+xml", "image/svg+xml"})


@lru_cache(maxsize=1024)
def content_type(name: bytes) -> str:
    """Return the Content-Type for a file name. A compressed file gets the type of its compression format."""
    kind = _media_type(name.decode("utf-8", "replace").lower())
    return f"{kind}; charset=utf-8" if kind.startswith("text/") or kind == "application/json" else kind


@lru_cache(maxsize=1024)
def stored_headers(name: bytes) -> Mapping[str, str]:
    """Return the response headers that make browsers display a stored file safely.

    Content sniffing is disabled. HTML and XML are sandboxed, so they run no scripts and get a unique origin.
    """
    kind = content_type(name)
    media = kind.partition(";")[0]
    headers = {
        "Content-Type": kind,
        "Content-Disposition": f"inline; filename*=UTF-8''{quote_from_bytes(name, safe=_ATTR_CHAR)}",
        "X-Content-Type-Options": "nosniff",
        "Referrer-Policy": "no-referrer",
    }
    if media in _SANDBOXED or media.endswith("+xml"):
        headers["Content-Security-Policy"] = "sandbox"
    return MappingProxyType(headers)


def sent_headers(name: bytes, *, to_be_saved: bool) -> Mapping[str, str]:
    """Return `stored_headers`, changed to make browsers save the file if `to_be_saved`."""
    headers = stored_headers(name)
    if not to_be_saved:
        return headers
    return {**headers, "Content-Disposition": headers["Content-Disposition"].replace("inline", "attachment", 1)}


def _media_type(name: str) -> str:
    stem, dot, ending = name.rpartition(".")
    if not dot or not stem:
        return "text/plain" if name in _NAMES else OCTETS
    if ending in _TYPES:
        return _TYPES[ending]
    # Without "./", a name such as "data:..." would be parsed as a URL.
    kind, encoding = _PYTHONS.guess_type(f"./{name}", strict=False)
    if encoding is not None:
        return _COMPRESSED.get(encoding, OCTETS)
    return kind or OCTETS
