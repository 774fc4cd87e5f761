import os
from uuid import uuid4

import pytest

from tests.mount.volumes.host import Plugin


@pytest.fixture
def definitions():
    """A definitions directory of this test's own, because tests share a cluster."""
    return f"/volumes/.docker/{uuid4()}"


@pytest.fixture
def make_plugin(tmp_path_factory, definitions):
    """Each plugin stands for a host."""
    if os.geteuid() != 0:
        pytest.skip("the volume plugin needs root")
    made = []

    def make(url, *options, start=True, definitions=definitions):
        made.append(Plugin(url, tmp_path_factory.mktemp("host"), "--definitions", definitions, *options))
        if start:
            made[-1].start()
        return made[-1]

    yield make
    for plugin in made:
        plugin.clean_up()
