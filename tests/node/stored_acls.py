"""A server whose znodes have more long ACLs than it caches."""

from __future__ import annotations

from coord.model import acl as acls
from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, Acl
from tests.support.node import zookeeper as zk
from tests.support.node.single import Single, create
from tests.support.node.stepping import ONE_STEP, count_entries, growth

ENTRIES = 3_000
PATHS = [f"/d/{n}" for n in range(10)]
DENIED = "/d/denied"


class World:
    """A server with PATHS, which anyone may use, and DENIED. Each has a child."""

    def __init__(self, monkeypatch, **settings):
        self.single = single = Single(step_ms=ONE_STEP, **settings)
        self.native, self.zoo = single.client(), zk.zoo(single)
        self.native.call(create("/d"))
        for path in (*PATHS, DENIED):
            acl = tuple(Acl(ALL, "digest", f"{path}-{n}:x") for n in range(ENTRIES))
            self.native.call(rq.Multi((create(path), create(f"{path}/child"))))
            self.native.call(rq.SetAcl(path, acl if path == DENIED else acl + OPEN, -1))
        acls._large.clear()
        self.loaded = count_entries(monkeypatch, acls, "_add_to_index")
        self._before = 0

    def settle(self):
        """Finish all requests, and check that no iteration has loaded a whole ACL."""
        steps = [self.loaded() - self._before, *growth(self.single, self.loaded)]
        self._before = self.loaded()
        assert 0 < max(steps) < ENTRIES
