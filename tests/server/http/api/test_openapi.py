"""The API conforms to /v1/openapi.json, checked with requests that are generated from it.

Every run sends the same requests; ``make http-api`` sends more, at random.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import socket
import threading
from collections.abc import Iterator
from typing import Any, Final, Self

import pytest
import requests
import schemathesis
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis.errors import Unsatisfiable
from schemathesis import GenerationMode
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_schema_conformance,
    status_code_conformance,
    unsupported_method,
)

from coord.model.limits import REVISION_MAX, SECRET_BYTES
from coord.server.http.api.openapi import document
from coord.server.http.api.routes import ENDPOINTS
from coord.server.http.app import HttpServer
from coord.server.http.common import waiting
from coord.server.http.common.params import SESSION, handle_of
from tests.support.node.single import Single
from tests.support.sampling import sampled

pytestmark = pytest.mark.slow

EXAMPLES: Final = int(os.environ.get("COORD_HTTP_API_EXAMPLES", "2"))
ENDLESS: Final = "/v1/watch/{path}"


def answered(_: Any, response: Any, __: Any) -> None:
    """503 is a legitimate temporary error; 500 would be a defect."""
    assert response.status_code != 500


CHECKS: Final = [
    answered,
    status_code_conformance,
    content_type_conformance,
    response_schema_conformance,
    unsupported_method,
]

_DESCRIBED: Final[Any] = schemathesis.openapi.from_dict(document(ENDPOINTS, "0"))
OPERATIONS: Final[list[Any]] = [
    found.ok() for found in _DESCRIBED.exclude(path=ENDLESS).get_all_operations()
]


class Served:
    """A server that runs in a separate thread, so that a test may block."""

    def __init__(self) -> None:
        self._sock = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._sock.getsockname()[1]}"
        self._stop = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()))

    async def _run(self) -> None:
        single = Single()
        server = HttpServer(single.node)
        await server.start(self._sock)
        while not self._stop.is_set():
            single.pass_ms(10)
            await asyncio.sleep(0.001)
        await server.stop()

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
        self._sock.close()


@pytest.fixture(scope="module")
def served() -> Iterator[Served]:
    """One node for all requests."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(waiting, "APPLIED_S", 0.01)
        with Served() as found:
            yield found


@pytest.fixture(scope="module")
def handle(served: Served) -> str:
    """The handle of a session that stays open for all tests of the module."""
    body = {"timeout_ms": 60_000}
    opened = requests.post(f"{served.url}/v1/sessions", json=body, timeout=30).json()
    told: str = opened["handle"]
    return told


CASES: Final = [(mode, it) for mode in GenerationMode for it in OPERATIONS]
SAMPLE: Final = [
    (mode, it) for mode, it in CASES if mode is GenerationMode.POSITIVE or "/nodes/" in it.path
]
"""Invalid requests take several times as long to generate."""


@pytest.mark.parametrize(
    ("mode", "operation"),
    sampled(CASES, SAMPLE),
    ids=[f"{mode.value}-{it.label}" for mode, it in CASES],
)
def test_generated_valid_and_invalid_requests_get_documented_responses_and_no_500(
    operation: Any, mode: GenerationMode, served: Served, handle: str
) -> None:
    @settings(
        max_examples=EXAMPLES,
        deadline=None,
        derandomize=EXAMPLES < 10,
        database=None,
        phases=[Phase.explicit, Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(operation.as_strategy(generation_mode=mode))
    def ask(case: Any) -> None:
        if SESSION in case.headers:
            case.headers[SESSION] = handle
        answer = case.call(base_url=served.url, timeout=30)
        case.validate_response(answer, checks=CHECKS)

    with contextlib.suppress(Unsatisfiable):  # Some operations have no invalid input.
        ask()


def test_the_openapi_schema_accepts_the_largest_session_id() -> None:
    """Session ids are revisions, which have 16 digits after a restore."""
    operation = document(ENDPOINTS, "0")["paths"]["/v1/sessions/{session}"]["delete"]
    schemas = {it["name"]: it["schema"] for it in operation["parameters"]}
    assert re.match(schemas[SESSION]["pattern"], handle_of(REVISION_MAX, bytes(SECRET_BYTES)))
    assert "maximum" not in schemas["session"]
