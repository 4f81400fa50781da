"""What a server does about a ZooKeeper client that apply keeps out of a lock."""

from __future__ import annotations

from coord.model import requests as rq
from coord.model.acl import OPEN
from coord.model.errors import NoAuthError
from coord.model.recipes import MARKS
from tests.support.node.single import Single
from tests.support.node.zookeeper import create, multi, zoo

THEIRS = create("/l/lock-", flags=3)


def test_a_client_that_keeps_trying_is_slowed_down_and_logged_once(caplog):
    single = Single()
    ours, theirs = single.client(), zoo(single)
    assert ours.call(rq.Create("/l", MARKS["lock"], OPEN, 0, 0)).code == 0
    assert ours.call(rq.Create("/l/c-", b"", OPEN, 3, 0)).code == 0

    assert theirs.call(THEIRS).err == NoAuthError.zookeeper_code
    (xid,) = theirs.send(multi(THEIRS))
    single.run()
    assert theirs.reply(xid) is None
    single.pass_ms(1_000)
    assert theirs.reply(xid) is not None
    assert [it.path for it in caplog.records if "ephemeral znode" in it.message] == ["/l"]

    assert ours.call(rq.Delete("/l/c-0000000000", -1)).code == 0
    theirs.ok(THEIRS)
