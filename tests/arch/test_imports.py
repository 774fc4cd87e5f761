"""The architecture's rules about modules: the import layers, and no import cycles."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FACES = [
    "server.py",
    "dfs.py",
    "name_node.py",
    "data_node.py",
    "export_node.py",
    "s3_node.py",
    "webdav_node.py",
    "http_client.py",
]
PACKAGE = sorted((ROOT / "dfslib").rglob("*.py"))
SOURCES = [*PACKAGE, *(ROOT / face for face in FACES)]

LOADED = """
import importlib, sys
for name in sys.argv[1:]:
    importlib.import_module(name)
print(*(name for name, module in sys.modules.items() if getattr(module, "__spec__", None)))
"""
ALONE = """
import importlib, os, sys
names, others = (text.split() for text in sys.argv[1:])
for other in others:
    importlib.import_module(other)
for name in names:
    child = os.fork()
    if child == 0:
        try:
            importlib.import_module(name)
        except BaseException as error:
            print(f"{name}: {error!r}", file=sys.stderr, flush=True)
            os._exit(1)
        os._exit(0)
    os.waitpid(child, 0)
"""
"""Imports each module in a child of its own that has imported nothing of ours before; what is not ours is there."""


def named(path: Path) -> str:
    return str(path.relative_to(ROOT))


def module_of(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def test_imports_run_one_way() -> None:
    lint = Path(sys.executable).with_name("lint-imports")
    result = subprocess.run([lint, "--no-cache"], cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.slow
def test_each_module_can_be_imported_first() -> None:
    modules = [module_of(path) for path in SOURCES]
    ours = {name.partition(".")[0] for name in modules}
    others = [name for name in python(LOADED, *modules).split() if name.partition(".")[0] not in ours]
    python(ALONE, " ".join(modules), " ".join(others))


def python(code: str, *arguments: str) -> str:
    """What it prints."""
    code = f"import sys; sys.path.append('.')\n{code}"  # what lies beside ours hides nothing
    command = [sys.executable, "-P", "-W", "error", "-c", code, *arguments]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


def test_every_folder_is_a_package() -> None:
    """The import linter does not look into a folder that has no `__init__.py`."""
    assert [named(path) for path in PACKAGE if not path.with_name("__init__.py").is_file()] == []
