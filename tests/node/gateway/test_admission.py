"""What a node refuses so that no client takes the memory of all members."""

from __future__ import annotations

from coord.model import requests as rq
from coord.model.errors import OverloadedError
from coord.node.gateway.writes.window import WINDOW_WRITES
from tests.node.single import Peer, Single, create, put


def test_results_not_acknowledged_are_bounded_in_bytes() -> None:
    """Every node keeps them in memory: transactions are Overloaded until they are acknowledged,
    also on the session's next connection."""
    single = Single()
    client = single.client()
    opened = client.link.received[0]
    parent = "/" + "a" * 450
    client.call(create(parent))
    passing = (create(f"{parent}/{'b' * 450}"), rq.Delete(f"{parent}/{'b' * 450}", -1))
    large = rq.Multi(passing * 500)

    def taken(client: Peer) -> int:
        codes = [client.call(large).code for _ in range(20)]
        count = codes.index(OverloadedError.code)
        client.seq -= len(codes) - count
        return count

    assert 4 <= taken(client) <= 10
    second = Peer(single)
    second.connect(opened.body[0], opened.body[1])
    second.seq = client.seq
    assert taken(second) <= 1
    (again,) = second.send(large, acked=second.seq)
    single.run()
    assert second.reply(again).code == 0


def test_pipelines_of_small_writes_fill_the_window_by_their_number():
    """Another client's write waited behind a thousand of them, for about 100 ms."""
    single = Single()
    floods, small = [single.client() for _ in range(5)], single.client()
    start = small.call(create("/a")).revision
    for peer in floods:
        peer.send(*[put("/a", b"x")] * 250)

    assert small.call(put("/a", b"y")).revision <= start + WINDOW_WRITES + 5 * 8 + 1
    assert small.call(put("/a", b"z")).revision == start + 5 * 250 + 2
