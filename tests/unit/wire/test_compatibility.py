"""Peers of different releases understand each other (docs/protocol.md)."""

import enum
from typing import Annotated

import msgspec
import pytest
from msgspec import inspect

from dfslib.version import VERSION
from dfslib.wire import exports, session
from dfslib.wire.objects import Caller
from dfslib.wire.undecodable import UNDECODABLE
from tests.unit.wire import schema

RECORD = ".venv/bin/python dfslib/runtime/checkout.py tests.unit.wire.schema"
LATER = [999, "a field"]


def test_protocol_is_compatible_with_the_recorded_one():
    found = schema.incompatibilities(schema.recorded(), schema.describe())
    assert not found, "\n".join([*found, f"If no release has these messages, run: {RECORD} --force"])


def test_protocol_is_recorded_for_each_release():
    assert schema.recorded()["release"] == [VERSION], f"run: {RECORD}"


def described(fields, **options):
    found = {}
    schema.text_of(inspect.type_info(msgspec.defstruct("Message", fields, **({"array_like": True} | options))), found)
    return found


A, B = ("a", int), ("b", str, "")


@pytest.mark.parametrize(
    ("fields", "options", "is_compatible"),
    [
        ([A, B, ("c", int, 0)], {}, True),
        ([A, ("c", int, 0), B], {}, False),
        ([A], {}, False),
        ([A, ("b", bytes, b"")], {}, False),
        ([A, ("b", str, "x")], {}, False),
        ([A, ("b", str)], {}, False),
        ([("a", Annotated[int, msgspec.Meta(ge=0)]), B], {}, False),
        ([A, B], {"tag": 1}, False),
        ([A, B], {"array_like": False}, False),
    ],
)
def test_only_appended_optional_fields_are_compatible(fields, options, is_compatible):
    assert (not schema.incompatibilities(described([A, B]), described(fields, **options))) == is_compatible


def test_required_field_and_new_enum_value_are_incompatible():
    assert schema.incompatibilities(described([A]), described([A, ("b", int)]))
    old, new = (described([("kind", enum.IntEnum("Kind", names))]) for names in ("A B", "A B C"))
    assert schema.incompatibilities(old, new)


def test_unknown_session_request_is_refused_and_a_malformed_one_is_not():
    caller = msgspec.to_builtins(Caller(""), builtin_types=[bytes])
    for operation in (LATER, [70, caller, LATER]):
        refusal = session.refuse_unknown(session.encode([7, operation, 0, 0, "a later field"]))
        assert (refusal.seq, refusal.error) == (7, "EOPNOTSUPP")
    for request in ([7, [2, "no inode"]], [7, [70]], [7, []], [7], "text"):
        assert session.refuse_unknown(session.encode(request)) is None


def test_unknown_messages_do_not_spoil_a_frame_of_an_export():
    ask = exports.Ask(2, exports.Stat(b"f"))
    asks, (refusal,) = exports.decode_asks(exports.encode([[1, LATER], ask]))
    assert (asks, refusal.number, refusal.error) == ([ask], 1, "EOPNOTSUPP")
    assert exports.decode_said(exports.encode([LATER, refusal])) == [refusal]
    with pytest.raises(UNDECODABLE):
        exports.decode_asks(exports.encode([[1, LATER], [2]]))
    with pytest.raises(UNDECODABLE):
        exports.decode_said(exports.encode([[2, "no number"]]))
