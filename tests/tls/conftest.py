"""Fixtures of the TLS tests."""

from __future__ import annotations

import pytest

from tests.support.tls.pki import Pki


@pytest.fixture
def pki(tmp_path):
    """A CA in the test's directory."""
    return Pki(tmp_path)
