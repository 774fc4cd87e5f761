"""A stand-in for the next release: this build with a format step, new fields, a new push and a new request."""

import ast
import shutil
from pathlib import Path

from dfslib.version import FORMAT_VERSION, VERSION
from tests.cluster.harness.real_cluster import ROOT

NEXT_VERSION = f"{VERSION}.1"
NEXT_FORMAT = FORMAT_VERSION + 1

_STEP = f"""
def _add_field(txn):
    import msgspec
    for key, value in list(txn.scan(b"i", b"j")):
        txn.put(key, msgspec.msgpack.encode([*msgspec.msgpack.decode(value), {NEXT_FORMAT}]))

_STEPS = (*_STEPS, Step({NEXT_FORMAT}, 1.0, _add_field))
"""
_MESSAGES = """
class LaterPush(msgspec.Struct, frozen=True, array_like=True, tag=120):
    text: str = "news"

class LaterRequest(msgspec.Struct, frozen=True, array_like=True, tag=121):
    text: str = "question"

"""
_GROWING = {
    "model.py": ["Attr"],
    "wire/answers.py": ["Attributes", "BlockGrant", "Done", "Followed"],
    "wire/leases.py": ["Grant", "Recall"],
    "wire/local.py": ["Get", "Here"],
    "wire/messages.py": ["HeartbeatAnswer", "HeartbeatRequest", "JoinAnswer", "JoinRequest"],
    "wire/pushes.py": ["Node"],
    "wire/session.py": ["Commit", "Hello", "Request", "Welcome", "Write"],
    "wire/volumes.py": ["JoinedVolume", "JoinVolume"],
}


def make_next_release(folder: Path) -> Path:
    """Copy the sources into `folder`, change them, and return it."""
    for name in ("dfslib", "dfs"):
        shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"), dirs_exist_ok=True)
    for script in ROOT.glob("*.py"):
        shutil.copy(script, folder)
    package = folder / "dfslib"
    _append(package / "version.py", f"VERSION = {NEXT_VERSION!r}\nFORMAT_VERSION = {NEXT_FORMAT}\n")
    _append(package / "migrations/__init__.py", _STEP)
    for file, structs in _GROWING.items():
        for struct in structs:
            _add_field(package / file, struct)
    session = package / "wire/session.py"
    _replace(session, "\nOperation = (\n", f"\n{_MESSAGES}Operation = LaterRequest | (\n")
    _replace(session, "\nFromNamenode = ", "\nFromNamenode = LaterPush | ")
    app, connected = package / "namenode/sessions/app.py", "self._sessions.connected(session, connection)"
    _replace(app, connected, f"{connected}; connection.send(LaterPush())")
    _replace(app, "type(request.operation) is KeepAlive", "type(request.operation) in (KeepAlive, LaterRequest)")
    _append(app, "from dfslib.wire.session import LaterPush, LaterRequest\n")
    client = package / "peer/session/client.py"
    _replace(client, "self._ready = True\n", "self._ready = True; self.notify(LaterRequest())\n")
    _append(client, "from dfslib.wire.session import LaterRequest\n")
    return folder


def _append(file, text):
    file.write_text(f"{file.read_text()}\n{text}")


def _replace(file, old, new):
    assert old in file.read_text(), f"{file} no longer has {old!r}"
    file.write_text(file.read_text().replace(old, new))


def _add_field(file, struct):
    lines = file.read_text().splitlines(keepends=True)
    (found,) = (one for one in ast.parse("".join(lines)).body if isinstance(one, ast.ClassDef) and one.name == struct)
    last = [one for one in found.body if isinstance(one, ast.AnnAssign)][-1]
    lines.insert(last.end_lineno, "    later_field: int = 1\n")
    file.write_text("".join(lines))
