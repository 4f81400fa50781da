"""Inheriting from parents whose ACL no client could have sent."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, CREATE, OPEN, READ, Acl
from coord.model.errors import InvalidAclError
from coord.model.features import FEATURE_LEVEL, INHERIT_LEVEL
from coord.model.inherit_rules import INHERITED
from coord.model.limits import ACL_ENTRIES_MAX
from tests.support.store.tree_fixtures import Log, make_memory

CHILD = rq.Create("/p/child", b"", INHERITED, 0, 0)
IMPORTED = (*OPEN, Acl(READ, "custom", "team"), Acl(ALL, "auth", ""))


def test_an_imported_acl_is_copied_without_validation(tmp_path):
    log = Log(make_memory(tmp_path), level=FEATURE_LEVEL)
    log.write(rq.Create("/p", b"", IMPORTED, 0, 0))
    assert log.write(CHILD).code == 0
    assert log.reader.acl(CHILD.path)[0] == IMPORTED


def test_an_entry_of_level_7_keeps_its_result_below_an_imported_acl(tmp_path):
    log = Log(make_memory(tmp_path), level=INHERIT_LEVEL)
    log.write(rq.Create("/p", b"", IMPORTED, 0, 0))
    assert log.write(CHILD).code == InvalidAclError.code


@pytest.mark.slow
def test_a_create_fails_if_the_creators_entry_does_not_fit(tmp_path):
    log = Log(make_memory(tmp_path))
    others = [Acl(READ, "sasl", "a")] * (ACL_ENTRIES_MAX - 1)
    log.write(rq.Create("/p", b"", (Acl(CREATE, "world", "anyone"), *others), 0, 0))
    result = log.write(CHILD, who=(("sasl", "ann"),))
    assert result.code == InvalidAclError.code
    assert "too long to inherit" in result.body[0]
    assert log.reader.stat(CHILD.path) is None
