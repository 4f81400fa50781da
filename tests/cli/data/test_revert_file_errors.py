"""How ``coord revert --from`` reports a file that lacks the path."""

from __future__ import annotations

import click
import pytest

from coord.cli.common.progress import Progress
from coord.cli.data.revert.files import read_subtree
from coord.model.error_text import describe
from coord.model.errors import NoNodeError
from tests.support.cluster.releases import FIRST_RELEASE


@pytest.mark.slow
def test_the_error_text_does_not_mistake_an_absolute_file_name_for_a_znode():
    backup = (FIRST_RELEASE.directory / "backup.gz").absolute()
    with click.Context(click.Command("revert")), pytest.raises(NoNodeError) as caught:
        read_subtree(backup, "/absent", Progress(is_quiet=True), recursive=True)

    assert describe(caught.value) == str(caught.value)
