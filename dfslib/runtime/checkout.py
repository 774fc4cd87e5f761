"""Restricts imports from a source checkout to the modules of DFS.

Python puts a script's directory first on `sys.path`, so a downloaded `copy` or `json.py` there would shadow the
standard library and be executed. This module is therefore imported first, and at its top level imports only what every
interpreter has already loaded, not even `__future__`.

As a script, `checkout.py MODULE [ARGUMENT...]` acts like `python -m MODULE` for a module of the checkout.
"""

import os
import sys

TYPE_CHECKING = False  # mypy treats this like typing.TYPE_CHECKING
if TYPE_CHECKING:
    from collections.abc import Collection, Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType

FOLDER = os.path.dirname(os.path.dirname(os.path.dirname(os.path.realpath(__file__))))
"""The directory that contains dfslib: the checkout or the installation directory."""
OURS = frozenset(
    {
        "dfslib",
        "dfs",
        "server",
        "name_node",
        "data_node",
        "export_node",
        "s3_node",
        "webdav_node",
        "http_client",
        "tests",
        "bench",
        "standalone",
    }
)


class _Finder:
    """An import hook that finds only the given top-level modules in `FOLDER`."""

    def __init__(self, names: "Collection[str]") -> None:
        self._names = names

    def find_spec(
        self, name: str, path: "Sequence[str] | None" = None, target: "ModuleType | None" = None, /
    ) -> "ModuleSpec | None":
        """Implement `importlib.abc.MetaPathFinder.find_spec`."""
        if path is not None or name not in self._names:
            return None
        from importlib.machinery import PathFinder

        spec = PathFinder.find_spec(name, [FOLDER])
        if spec is not None and spec.loader is None and spec.submodule_search_locations is not None:
            # Freeze the path of a namespace package. Otherwise Python recomputes it whenever `sys.path` changes.
            spec.submodule_search_locations = list(spec.submodule_search_locations)
        return spec


def command_of(module: str) -> list[str]:
    """Return the command line that runs a DFS module of this installation as a new process."""
    if getattr(sys, "frozen", False):  # the standalone program from `make dist` contains its own Python
        return [sys.executable, "-m", module]
    return [sys.executable, os.path.realpath(__file__), module]


def import_only_ours(script: str) -> None:
    """Configure imports so that only DFS's own modules (`OURS`) are loaded from the source checkout.

    They take precedence over an installed copy of DFS. `script` is the path of the running script.
    """
    _remove_from_path(os.path.dirname(os.path.realpath(script)))
    _remove_from_path(FOLDER)
    sys.meta_path.insert(0, _Finder(OURS))


def import_also(module: str) -> None:
    """Also allow `module` to be imported from the checkout, but only if it is found nowhere else."""
    sys.meta_path.append(_Finder({module}))


def _remove_from_path(folder: str) -> None:
    """Remove a directory from the part of `sys.path` before the standard library, unless PYTHONPATH names it.

    An empty entry in PYTHONPATH, which means the current directory, does not count.
    """
    library = os.path.dirname(os.__file__)
    before = sys.path.index(library) if library in sys.path else len(sys.path)
    found = [at for at in range(before) if os.path.realpath(sys.path[at]) == folder]
    named = [place for place in os.environ.get("PYTHONPATH", "").split(os.pathsep) if place]
    if folder in map(os.path.realpath, named):
        del found[-1:]  # keep PYTHONPATH's entry, which follows the script's
    for at in reversed(found):
        del sys.path[at]


def _run_module() -> None:
    import_only_ours(sys.argv[0])
    import runpy

    del sys.argv[0]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _run_module()
