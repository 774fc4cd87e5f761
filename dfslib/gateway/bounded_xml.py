"""Parses the XML bodies of both gateways in bounded memory.

The length of a body does not bound its cost: the parser repeats a namespace in every name that uses it. So the
namespaces, the different names and the attributes of one tag are limited too. A DTD is refused, and with it entities.
"""

from __future__ import annotations

from typing import Any, Final
from xml.etree.ElementTree import Element, ParseError, TreeBuilder

from defusedxml.ElementTree import DefusedXMLParser

_DEPTH_MAX: Final = 64
_NAMESPACE_MAX: Final = 1024
_NAMES_MAX: Final = 2000
"""Different names of elements and attributes. Equal ones share their memory."""
_PIECE_BYTES: Final = 4 << 10
"""The parser gets this much at a time. A tag that spans two pieces expands to a few MiB at most."""
_TAG_BYTES_MAX: Final = 256 << 10
_TAG_COST_MAX: Final = 4 << 20
"""The limit on a longer tag's length times its attributes. Expat expands them all before it can be stopped."""


class MalformedXml(Exception):
    """A document is not well-formed, or exceeds a limit. The message gives the reason."""


class _Builder(TreeBuilder):
    """Builds a tree within the limits. `events` grows whenever the parser has finished a tag or some text."""

    def __init__(self, nodes_max: int) -> None:
        super().__init__()
        self.events = 0
        self._nodes_left = nodes_max
        self._depth = 0
        self._names: set[str] = set()

    def start_ns(self, prefix: str, uri: str) -> None:
        if len(uri) > _NAMESPACE_MAX:
            raise MalformedXml(f"a namespace has more than {_NAMESPACE_MAX} characters")
        self._nodes_left -= 1

    def start(self, tag: Any, attrs: dict[Any, Any]) -> Element:
        self.events += 1
        self._depth += 1
        self._nodes_left -= 1 + len(attrs)
        self._names.update((tag,), attrs)
        if self._depth > _DEPTH_MAX:
            raise MalformedXml(f"it has more than {_DEPTH_MAX} levels")
        if self._nodes_left < 0 or len(self._names) > _NAMES_MAX:
            raise MalformedXml("it has too many elements and attributes")
        return super().start(tag, attrs)

    def end(self, tag: Any) -> Element:
        self.events += 1
        self._depth -= 1
        return super().end(tag)

    def data(self, data: str) -> None:
        self.events += 1
        super().data(data)


def parse_xml(data: bytes, nodes_max: int) -> Element:
    """Parse a document of at most `nodes_max` elements and attributes. Raises MalformedXml."""
    builder = _Builder(nodes_max)
    parser = DefusedXMLParser(target=builder, forbid_dtd=True)
    unfinished = 0  # the offset of the piece in which the current tag may have begun
    try:
        for start in range(0, len(data), _PIECE_BYTES):
            end, events = start + _PIECE_BYTES, builder.events
            if start - unfinished > _PIECE_BYTES:
                length = end - unfinished
                if length > _TAG_BYTES_MAX or length * data.count(b"=", unfinished, end) > _TAG_COST_MAX:
                    raise MalformedXml("a tag or comment is too long")
            parser.feed(data[start:end])
            if builder.events != events:
                unfinished = start
        top: Element = parser.close()
    except (ParseError, ValueError, LookupError) as error:  # LookupError: an unknown encoding
        raise MalformedXml(str(error)) from None
    return top
