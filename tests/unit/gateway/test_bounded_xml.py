"""The gateways' XML parser accepts what clients send, and refuses costly documents before it pays for them."""

from __future__ import annotations

import tracemalloc

import pytest

from dfslib.gateway.bounded_xml import MalformedXml, parse_xml


def attributes(count: int) -> str:
    return "".join(f' x:a{number}=""' for number in range(count))


def elements(count: int) -> str:
    return "".join(f"<x:a{number}/>" for number in range(count))


COSTLY = {
    "long namespace": f'<a xmlns:x="{"u" * 2_000_000}">{elements(100)}</a>',
    "long namespace in attributes": f'<a xmlns:x="{"u" * 100_000}"{attributes(1900)}/>',
    "attributes before their namespace": f'<a{attributes(1900)} xmlns:x="{"u" * 100_000}"/>',
    "many attributes": f'<a xmlns:x="{"u" * 1000}"><b{attributes(90_000)}/></a>',
    "many names": f'<a xmlns:x="{"u" * 1000}">{elements(90_000)}</a>',
    "long comment": f"<a><!--{'x' * 2_000_000}--></a>",
    "deep": "<a>" * 50_000,
    "entity": '<!DOCTYPE a [<!ENTITY e "x">]><a>&e;</a>',
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize("kind", COSTLY)
def test_costly_document_is_refused_in_little_memory(kind: str, encoding: str) -> None:
    data = COSTLY[kind].encode(encoding)
    tracemalloc.start()
    try:
        with pytest.raises(MalformedXml):
            parse_xml(data, 100_000)
        assert tracemalloc.get_traced_memory()[1] < 16 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_long_text_and_attribute_are_accepted(encoding: str) -> None:
    text, value = "y=1/é=" * 50_000, "v" * 60_000
    top = parse_xml(
        f'<a xmlns="urn:a" b="{value}"><c/><c>{text}</c></a>'.replace("<c/>", "<c/>" * 3000).encode(encoding), 4000
    )
    assert (top.tag, top.get("b"), top[-1].text) == ("{urn:a}a", value, text)


def test_attributes_count_as_nodes() -> None:
    assert len(parse_xml(b'<a><b c=""/></a>', 3)) == 1
    with pytest.raises(MalformedXml, match="too many"):
        parse_xml(b'<a><b c="" d=""/></a>', 3)
