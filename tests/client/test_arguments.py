"""The client validates and converts arguments before it sends a request."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from coord.model.errors import BadArgumentsError, CoordError, MisuseError, TooLargeError
from coord.model.limits import DATA_BYTES_MAX, TXN_OPERATIONS_MAX
from coord_client import Acl, Client, CreateMode
from coord_client._api.arguments import checked_data, checked_path, milliseconds, ttl_ms_of
from coord_client._session.operations import NEVER_MS
from tests.support.client.helpers import client_of
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time

TTL = CreateMode.PERSISTENT_TTL


@pytest.mark.parametrize("data", [b"x", bytearray(b"x"), memoryview(b"x")])
def test_bytes_like_objects_are_accepted_as_data(data: Any) -> None:
    assert checked_data(data) == b"x"


@pytest.mark.parametrize(
    ("refused", "error"),
    [
        (lambda: checked_data("text"), BadArgumentsError),  # type: ignore[arg-type]
        (lambda: checked_data(bytes(DATA_BYTES_MAX + 1)), TooLargeError),
        (lambda: checked_path(b"/a"), BadArgumentsError),  # type: ignore[arg-type]
        (lambda: checked_path("/a/"), BadArgumentsError),
        (lambda: ttl_ms_of(TTL, None), BadArgumentsError),
        (lambda: ttl_ms_of(TTL, 0), BadArgumentsError),
        (lambda: ttl_ms_of(TTL, 1e12), BadArgumentsError),
        (lambda: ttl_ms_of(TTL, 1e308), BadArgumentsError),
        (lambda: ttl_ms_of(TTL, math.inf), BadArgumentsError),
        (lambda: ttl_ms_of(TTL, -math.inf), BadArgumentsError),
        (lambda: ttl_ms_of(TTL, math.nan), BadArgumentsError),
        (lambda: ttl_ms_of(CreateMode.EPHEMERAL, 5), BadArgumentsError),
        (lambda: milliseconds(-1), MisuseError),
        (lambda: milliseconds(math.nan), MisuseError),
    ],
)
def test_invalid_arguments_raise_a_definite_error(refused: Any, error: type[CoordError]) -> None:
    with pytest.raises(error) as refusal:
        refused()

    assert refusal.value.definite


def test_seconds_are_converted_to_milliseconds() -> None:
    """Fractions of a millisecond are rounded up, and infinity means never."""
    assert [milliseconds(each) for each in (0, 0.0001, 1.5)] == [0, 1, 1_500]
    assert milliseconds(math.inf) == NEVER_MS
    assert ttl_ms_of(TTL, 1.5) == 1_500
    assert checked_path("/q/", sequential=True) == "/q/"


@in_virtual_time
async def test_transaction_has_an_operation_limit_and_cannot_be_reused(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        txn = client.transaction()
        for number in range(TXN_OPERATIONS_MAX):
            txn.create(f"/{number}")
        with pytest.raises(TooLargeError):
            txn.create("/one-too-many")
        assert len(await txn.commit()) == TXN_OPERATIONS_MAX
        for again in (lambda: txn.delete("/0"), txn.request):
            with pytest.raises(MisuseError, match="committed"):
                again()


@in_virtual_time
@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.set("/a", b"", version=2**70),
        lambda client: client.create("/b", acl=(Acl(31, "digest", "\ud800"),)),
        lambda client: client.transaction().compare("/a", "version", "=", object()).commit(),
        lambda client: client.history("/a", limit=object()),
    ],
)
async def test_unencodable_request_fails_without_affecting_other_requests(
    call: Callable[[Client], Coroutine[Any, Any, object]],
) -> None:
    cluster = MemoryCluster()
    async with client_of(cluster) as client:
        await client.create("/a")
        cluster.dials.clear()
        _, refused, _ = await asyncio.wait_for(
            asyncio.gather(
                client.set("/a", b"1"), call(client), client.set("/a", b"2"), return_exceptions=True
            ),
            timeout=0.1,
        )
        last = await client.set("/a", b"3")

        assert isinstance(refused, BadArgumentsError)
        assert refused.definite
        assert last.version == 3
        assert not cluster.dials, "a gap among the numbers costs the connection"
