"""Each module gets its own realm."""

from __future__ import annotations

import pytest

from tests.support.realm import SERVICE, Realm


@pytest.fixture(scope="module")
def realm(tmp_path_factory):
    """A running KDC, which this process and its children use instead of the machine's."""
    made = Realm(tmp_path_factory.mktemp("realm"))
    with pytest.MonkeyPatch.context() as patch:
        for name, value in made.environment.items():
            patch.setenv(name, value)
        made.create()
        for name in (SERVICE, "ann", "eve", "hbase/node1"):
            made.add(name)
        made.start()
        yield made
        made.stop()
