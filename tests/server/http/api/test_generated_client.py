"""A typed client that is generated from /v1/openapi.json works with the generator's defaults."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.conftest import API_GENERATOR
from tests.server.http.api.conftest import ROOT
from tests.support.node.accounts import REQUIRED, change, logged_in

PROGRAM = Path(__file__).with_name("generated_client") / "Program.java"
SHORT_LIVED = ("-Xmx400m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")


@pytest.mark.needs("java", "javac", "openapi-generator")
@pytest.mark.parametrize("api", [REQUIRED | {"session_timeout_ms_max": 3_000_000}], indirect=True)
async def test_a_java_client_reads_writes_transacts_and_locks(api, tmp_path):
    def run(*command):
        done = subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, timeout=300, check=False
        )
        assert done.returncode == 0, done.stdout[-2_000:] + done.stderr

    (tmp_path / "api.json").write_text(json.dumps(await api.get("/v1/openapi.json", headers=ROOT)))
    parts = "apis,models,supportingFiles,apiTests=false,modelTests=false,modelDocs=false"
    generate = ("generate", "-g", "java", "-i", "api.json", "--global-property", parts)
    run("java", *SHORT_LIVED, "-jar", API_GENERATOR, *generate)
    libraries = [str(it) for it in API_GENERATOR.parent.iterdir() if it != API_GENERATOR]
    classes = ("-cp", os.pathsep.join(["classes", *libraries]))
    sources = ("-encoding", "UTF-8", "-sourcepath", "src/main/java", PROGRAM)
    run("javac", *(f"-J{it}" for it in SHORT_LIVED), *classes, "-d", "classes", *sources)

    root = logged_in(api.single, b"root:toor")
    change(root, "add_role", role="app", grants=[["/", "admin"]])
    change(root, "add_user", name="ann", password="secret", add_roles=["app"])
    token = change(root, "create_token", name="ann")
    await asyncio.to_thread(
        run, "java", *SHORT_LIVED, "-ea", *classes, "Program", api.url(""), token
    )


async def test_every_integer_is_declared_with_64_bits(api):
    """With a bound beyond int64, the generated Go client does not compile."""
    objects = []
    json.loads(json.dumps(await api.get("/v1/openapi.json")), object_hook=objects.append)
    integers = [it for it in objects if it.get("type") == "integer"]
    assert {it.get("format") for it in integers} == {"int64"}
    bounds = {it.get(bound, 0) for it in integers for bound in ("minimum", "maximum")}
    assert -(2**63) <= min(bounds) <= max(bounds) < 2**63


async def test_an_enum_that_may_be_null_is_optional(api):
    """Otherwise the Java client cannot read the holders of a semaphore, whose ``side`` is null."""
    route = (await api.get("/v1/openapi.json"))["paths"]["/v1/shared-locks/{path}"]["get"]
    reply = route["responses"]["200"]["content"]["application/json"]["schema"]
    assert "side" not in reply["properties"]["holders"]["items"]["required"]


async def test_the_lists_of_an_export_may_be_null(api):
    await api.post("/v1/nodes/a", {"value": "x"})
    file = {"coord_export": 1, "znodes": {".": {"lines": None, "acl": None}}}
    assert (await api.ask("PUT", "/v1/revert/a?dry_run", file)).json["changes"] == []


async def test_a_path_with_its_leading_slash_is_explained(api):
    """Paths in replies start with a slash, and a program may pass one to its next call."""
    route = (await api.get("/v1/openapi.json"))["paths"]["/v1/nodes/{path}"]["get"]
    assert "leading slash" in route["parameters"][0]["description"]
    assert "leading slash" in (await api.refused("GET", "/v1/nodes/%2Fa")).json["detail"]
