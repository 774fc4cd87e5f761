"""Generates the OpenAPI 3.1 document from the table in api.py (https://spec.openapis.org/oas/v3.1.1.html)."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from typing import Any, Final

import msgspec

from dfslib.errors import error_classes
from dfslib.version import VERSION
from dfslib.wire.api import ENDPOINTS, PARAMETERS, Endpoint, Kind, Who
from dfslib.wire.messages import ErrorBody, LocationBody

_SCHEMAS: Final[dict[Kind, dict[str, Any]]] = {
    "text": {"type": "string"},
    "path": {"type": "string"},
    "flag": {"type": "boolean"},
    "number": {"type": "integer", "minimum": 0},
    "seconds": {"type": "string", "examples": ["1700000000.5"]},
    "mode": {"type": "string", "pattern": "^[0-7]{1,5}$", "examples": ["644"]},
}
_TOKEN: Final = {"type": "http", "scheme": "bearer", "description": "A token from `dfs token create`."}
_REFERENCE: Final = "#/components/schemas/{name}"


def document() -> dict[str, Any]:
    bodies: set[type] = {endpoint.answer for endpoint in ENDPOINTS if isinstance(endpoint.answer, type)}
    bodies |= {type(endpoint.body) for endpoint in ENDPOINTS if isinstance(endpoint.body, msgspec.Struct)}
    types = sorted(bodies | {ErrorBody, LocationBody}, key=lambda kind: kind.__name__)
    _, schemas = msgspec.json.schema_components(types, ref_template=_REFERENCE)
    paths: dict[str, dict[str, Any]] = {}
    for (path, method), same in groupby(ENDPOINTS, key=lambda endpoint: (endpoint.path, endpoint.method)):
        paths.setdefault(path, {})[method.lower()] = _operation(list(same))
    errors = {str(kind.http_status) for kind in error_classes().values()}
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "DFS",
            "version": VERSION,
            "description": "The HTTP API of the namenode. Downloads are redirected to datanodes. "
            f"An error has a JSON body with a code, and one of the statuses {', '.join(sorted(errors))}.",
        },
        "servers": [{"url": "./"}],
        "paths": paths,
        "components": {"schemas": schemas, "securitySchemes": {"token": _TOKEN}},
    }


def _operation(same: Sequence[Endpoint]) -> dict[str, Any]:
    """Return one OpenAPI operation for the endpoints that share a path and method and differ in `op`."""
    first = same[0]
    names = dict.fromkeys(name for endpoint in same for name in endpoint.parameters)
    parameters = [_parameter(name, [one.op for one in same if one.op and name in one.parameters]) for name in names]
    if first.op:
        schema = {"type": "string", "enum": [endpoint.op for endpoint in same]}
        parameters.insert(0, {"name": "op", "in": "query", "required": True, "schema": schema})
    if "{path}" in first.path:
        about = "the path from the root, such as `folder/my file.txt`; in a URL, each name is percent-encoded"
        schema = {"type": "string", "examples": ["folder/file.txt"]}
        parameters.insert(0, {"name": "path", "in": "path", "required": True, "description": about, "schema": schema})
    if "{link}" in first.path:
        about = "the secret in a share link's URL; `path` is relative to what it shares"
        parameters.insert(
            0, {"name": "link", "in": "path", "required": True, "description": about, "schema": _SCHEMAS["text"]}
        )
    if "{volume}" in first.path:
        about = "the volume's name"
        parameters.insert(
            0, {"name": "volume", "in": "path", "required": True, "description": about, "schema": _SCHEMAS["text"]}
        )
    route = "/volume" if "{volume}" in first.path else first.path.partition("/{")[0]
    operation = {
        "summary": first.about if not first.op else "Run the operation that `op` selects",
        "operationId": first.method.lower() + route.replace("/", "_"),
        "tags": [_tag(first.path)],
        "parameters": parameters,
        "responses": _answers(same),
    }
    if first.who not in (Who.OPEN, Who.LINK):
        operation["security"] = [{"token": []}, {}]  # {}: an open cluster needs none
    if first.op:
        operation["description"] = "\n".join(f"- `{endpoint.op}`: {endpoint.about}" for endpoint in same)
    if (body := next((endpoint.body for endpoint in same if endpoint.body), None)) is not None:
        operation["requestBody"] = {"content": _sent(body), "required": all(endpoint.body for endpoint in same)}
    return operation


def _tag(path: str) -> str:
    top = path.split("/")[1]
    return top if top in ("cluster", "volumes") else "files" if "{path}" in path else "server"


def _sent(body: msgspec.Struct | str) -> dict[str, Any]:
    if isinstance(body, str):
        return {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
    schema = {"$ref": _REFERENCE.format(name=type(body).__name__)}
    return {"application/json": {"schema": schema, "example": msgspec.to_builtins(body)}}


def _parameter(name: str, operations: Sequence[str]) -> dict[str, Any]:
    kind, about = PARAMETERS[name]
    if operations:
        about += f" (op={', '.join(operations)})"
    return {"name": name, "in": "query", "description": about, "schema": _SCHEMAS[kind]}


def _answers(same: Sequence[Endpoint]) -> dict[str, Any]:
    answers: dict[str, Any] = {}
    for endpoint in same:
        for status in endpoint.statuses:
            answers.setdefault(str(status), _answer(LocationBody if status == 307 else endpoint.answer))
    return {**answers, "default": _answer(ErrorBody, "an error")}


def _answer(kind: type | str | None, about: str = "success") -> dict[str, Any]:
    if kind is None:
        return {"description": about}
    if isinstance(kind, str):
        return {"description": about, "content": {kind: {"schema": {"type": "string"}}}}
    reference = {"$ref": _REFERENCE.format(name=kind.__name__)}
    return {"description": about, "content": {"application/json": {"schema": reference}}}
