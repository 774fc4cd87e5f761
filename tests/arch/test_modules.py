"""The list of modules in the documents, and the names of their classes."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

from tests.arch.modules import PAGE, page


def test_the_list_of_modules_is_the_present_one() -> None:
    assert PAGE.read_text() == page(), "make modules writes it"


def test_one_noun_has_one_meaning() -> None:
    """These come to mind for anything. Whoever wants one of them for another class says which it is."""
    nouns = "Answer BlockWriter Content Layout OpenBlock Operations Piece Place Request Session Target Volume"
    texts = [path.read_text() for path in (Path(__file__).parents[2] / "dfslib").rglob("*.py")]
    classes = Counter(name for text in texts for name in re.findall(r"^class (\w+)", text, re.MULTILINE))
    assert {noun: classes[noun] for noun in nouns.split()} == dict.fromkeys(nouns.split(), 1)
