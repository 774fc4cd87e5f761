"""The rules of directories and hard links that simulations are measured by."""

from __future__ import annotations

from tests.simulation.harness.linearizability import Operation, first_wrong
from tests.simulation.trials.trees import State, do


def wrong(*steps: tuple[str, str, str | None]) -> int | None:
    """The step that cannot have been, of some that were done one after the other: (name, arguments, result)."""
    history = [
        Operation(at, at + 0.5, name, tuple(arguments.split()), result)
        for at, (name, arguments, result) in enumerate(steps)
    ]
    found = first_wrong(history, State(), do)
    return None if found is None else history.index(found)


def test_a_directory_moves_with_its_files_over_an_empty_one() -> None:
    begun = [("mkdir", "x 1", None), ("mkdir", "y 2", None), ("create", "1 f 3", None)]
    moved = [*begun, ("move", "x y", None), ("lookup", "y", "1"), ("list", "1", "f"), ("lookup", "x", "missing")]
    assert wrong(*moved) is None
    assert wrong(*moved, ("create", "2 f 4", None)) == len(moved), "it is gone"
    assert wrong(*begun, ("move", "y x", None)) == len(begun), "it has a file"
    assert wrong(*begun, ("move", "y x", "not empty"), ("rmdir", "x", "not empty"), ("rmdir", "y", None)) is None


def test_a_file_has_as_many_links_as_names() -> None:
    linked = [("mkdir", "x 1", None), ("create", "1 f 3", None), ("link", "3 1 g", None), ("look", "1 g", "3 has 2")]
    assert wrong(*linked, ("unlink", "1 f", None), ("look", "1 g", "3 has 1"), ("list", "1", "g")) is None
    assert wrong(*linked, ("unlink", "1 f", None), ("look", "1 g", "3 has 2")) == len(linked) + 1
    assert wrong(*linked, ("create", "1 f 4", None)) == len(linked), "the name is taken"
