"""Parses and builds WebDAV's XML documents. The prefix `D` stands for the namespace `DAV:` in every answer."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Final
from xml.etree.ElementTree import Element, tostring
from xml.sax.saxutils import escape, quoteattr

from dfslib.errors import InvalidArgument
from dfslib.gateway.bounded_xml import MalformedXml, parse_xml
from dfslib.wire.paths import encode_path

DAV: Final = "{DAV:}"
BYTES_MAX: Final = 128 << 10
HEADERS: Final = {"Content-Type": "application/xml; charset=utf-8"}
PROLOG: Final = '<?xml version="1.0" encoding="utf-8"?>\n'
MULTISTATUS_START: Final = f'{PROLOG}<D:multistatus xmlns:D="DAV:">'
MULTISTATUS_END: Final = "</D:multistatus>"
_NODES_MAX: Final = 2000
"""Elements and attributes."""
_XML: Final = "{http://www.w3.org/XML/1998/namespace}"
_LANGUAGE: Final = f"{_XML}lang"


def parse(data: bytes, root: str) -> Element:
    """Parse a document whose root must be `root`, as `{namespace}name`. Raises InvalidArgument, also for a DTD."""
    try:
        top = parse_xml(data, _NODES_MAX)
    except MalformedXml as error:
        raise malformed(str(error)) from None
    if top.tag != root:
        raise malformed(f"its root must be {root}")
    return top


def malformed(reason: str) -> InvalidArgument:
    return InvalidArgument(f"the XML document is not valid: {reason}")


def serialize(element: Element, *ancestors: Element) -> str:
    """Return an element as markup that declares its own namespaces, with the language that it inherits."""
    for above in reversed(ancestors):
        if _LANGUAGE in above.attrib:
            element.attrib.setdefault(_LANGUAGE, above.attrib[_LANGUAGE])
    element.tail = None
    return tostring(element, encoding="unicode").replace("\r", "&#13;")


def stored_element(data: bytes, tag: str) -> str | None:
    """Return the markup of a stored element, or None if it is not one. A mount can write anything to an xattr."""
    try:
        return serialize(parse(data, tag))
    except InvalidArgument:
        return None


def empty_element(tag: str) -> str:
    """Return an empty element for a `{namespace}name` that a parser has accepted."""
    namespace, _, name = tag.rpartition("}")
    if tag.startswith(DAV):
        return f"<D:{name}/>"
    if tag.startswith(_XML):  # this namespace must not be declared
        return f"<xml:{name}/>"
    return f"<{name} xmlns={quoteattr(namespace[1:])}/>" if namespace else f"<{name}/>"


def href(names: Sequence[bytes], *, is_dir: bool) -> str:
    """Return the `href` element of a path."""
    return f"<D:href>{escape(encode_path(b'/'.join((b'', *names, *[b''] * is_dir))))}</D:href>"


def status(code: int) -> str:
    return f"<D:status>HTTP/1.1 {code} {HTTPStatus(code).phrase}</D:status>"


def failure(names: Sequence[bytes], code: int, *, is_dir: bool) -> str:
    """Return the `response` element that gives a path an error status."""
    return f"<D:response>{href(names, is_dir=is_dir)}{status(code)}</D:response>"


def response(location: str, properties: Mapping[int, str]) -> str:
    """Return the `response` element for an `href` element, with the markup of its properties by status."""
    groups = [f"<D:propstat><D:prop>{text}</D:prop>{status(code)}</D:propstat>" for code, text in properties.items()]
    return f"<D:response>{location}{''.join(groups)}</D:response>"
