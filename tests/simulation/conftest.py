"""What the tests here share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.simulation.harness.scenario import Simulator


@pytest.fixture(scope="session")
def simulator() -> Iterator[Simulator]:
    made = Simulator()
    yield made
    made.close()
