"""Describes the protocol, and finds the changes that a peer of the recorded release would not survive.

As a program it records the current protocol in schema.json. It refuses an incompatible change without `--force`.
"""

import importlib
import json
import pkgutil
import sys
import types
from pathlib import Path
from typing import Union, get_args, get_origin

import msgspec
from msgspec import inspect

import dfslib.wire
from dfslib import errors, model, version
from dfslib.wire import api, exports, local, log, session

RECORDED = Path(__file__).with_name("schema.json")
MODULES = [
    *(f"dfslib.wire.{one.name}" for one in pkgutil.iter_modules(dfslib.wire.__path__)),
    "dfslib.mount.process.watchdog",
    "dfslib.namenode.replication.raft.messages",
    "dfslib.namenode.replication.raft.sealing",
    "dfslib.volumes.control",
]
GROWING = {
    ("session.Request", "operation"),
    ("session.Answer", "result"),
    ("session.ForClient", "call"),
    ("exports.Ask", "operation"),
    ("exports.ExportAnswer", "result"),
}
"""The fields that may gain types of requests and results."""
FORMAT_FIELDS = {"level", "newest_level"}
"""Their default is the stored format."""


def describe():
    """Return the protocol as lists of strings by name. Each `struct` lists its form and then its fields."""
    found = {
        "release": [version.VERSION],
        "set limits": [
            f"protocol {version.PROTOCOL_VERSION}",
            f"block {model.BLOCK_SIZE}",
            f"session frame {session.FRAME_MAX}",
            f"inline write {session.INLINE_MAX}",
            f"step {session.STEP_BYTES_MAX}",
            f"local packet {local.PACKET_MAX}",
            f"log message {log.MESSAGE_MAX}",
        ],
        "set errors": sorted(
            f"{code} retryable={kind.retryable} {kind.http_status}" for code, kind in errors.error_classes().items()
        ),
        "set routes": sorted(
            {
                f"{one.method} {one.path} {one.op}".strip()
                for value in vars(api).values()
                if type(value) in (tuple, list)
                for one in value
                if isinstance(one, api.Endpoint)
            }
        ),
    }
    frames = {"session": session.FromNamenode, "exports": exports.Said, "local": local.FromDatanode | local.FromMount}
    for name, union in frames.items():
        found[f"set frames of {name}"] = sorted(map(name_of, get_args(union)))
    for module in map(importlib.import_module, MODULES):
        for value in vars(module).values():
            for kind in get_args(value) if get_origin(value) in (Union, types.UnionType) else [value]:
                if isinstance(kind, type) and issubclass(kind, msgspec.Struct) and kind.__module__ == module.__name__:
                    text_of(inspect.type_info(kind), found)
    return found


def name_of(kind):
    return f"{kind.__module__.rpartition('.')[2]}.{kind.__name__}"


def text_of(info, found):
    """Return the description of a type, and add the structs in it to `found`."""
    match info:
        case inspect.StructType() | inspect.NamedTupleType():
            name = name_of(info.cls)
            if f"struct {name}" not in found:
                is_array = getattr(info, "array_like", True)
                lines = found[f"struct {name}"] = [f"{'array' if is_array else 'map'} tag={getattr(info, 'tag', None)}"]
                lines += [field_of(name, field, is_array, found) for field in info.fields]
            return name
        case inspect.EnumType():
            return f"enum{sorted(one.value for one in info.cls)}"
        case inspect.UnionType():
            return " | ".join(sorted(text_of(one, found) for one in info.types))
        case inspect.Metadata():
            return text_of(info.type, found)
        case inspect.Type():
            settings = [
                f"{key}={text_of(value, found)}"
                for key, value in msgspec.structs.asdict(info).items()
                if value is not None
            ]
            return type(info).__name__.removesuffix("Type").lower() + (f"({', '.join(settings)})" if settings else "")
        case tuple():
            return f"[{', '.join(text_of(one, found) for one in info)}]"
    return repr(info)


def field_of(struct, field, is_array, found):
    """Describe a field as `NAME: TYPE`, followed by ` = DEFAULT` if it is optional."""
    kind = text_of(field.type, found)
    if (struct, field.name) in GROWING:
        found[f"set {struct}.{field.name}"] = kind.split(" | ")
        kind = "message"
    text = f"{field.name if is_array else field.encode_name}: {kind}"
    if field.required:
        return text
    default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    if isinstance(default, msgspec.Struct) or field.name in FORMAT_FIELDS:
        return f"{text} = ..."
    return f"{text} = {msgspec.json.encode(default).decode()}"


def incompatibilities(old, new):
    """Return a sentence for each change from `old` to `new` that docs/protocol.md does not allow."""
    problems = []
    for name, before in old.items():
        now = new.get(name, [])
        is_array = name.startswith("struct") and before[0].startswith("array")
        if is_array:
            lost = [line for at, line in enumerate(before) if now[at : at + 1] != [line]]
        else:
            lost = [line for line in before if line not in now and name != "release"]
        problems += [f"{name}: `{line}` was changed, moved or removed" for line in lost]
        if name.startswith("struct") and not lost:
            added = [line for line in now if line not in before]
            problems += [f"{name}: the new field `{line}` has no default" for line in added if " = " not in line]
    return problems


def recorded():
    return json.loads(RECORDED.read_text())


if __name__ == "__main__":
    current = describe()
    if "--force" not in sys.argv and (found := incompatibilities(recorded(), current)):
        sys.exit("\n".join([*found, "not recorded: add --force only if no release has these messages"]))
    lines = [f"{json.dumps(name)}: {json.dumps(current[name])}" for name in sorted(current)]
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")
