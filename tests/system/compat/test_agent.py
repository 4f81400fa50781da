"""Agent files and templates have the same effect with the last release's agent and today's."""

from __future__ import annotations

import asyncio
import contextlib
import json
import shutil
import sys
import tomllib
from collections import Counter
from dataclasses import asdict

import pytest

from coord_client import Scheduler, ServiceView, connect
from tests.support.cluster.processes import HOST
from tests.support.cluster.released_servers import Server
from tests.support.cluster.releases import COMPAT, CURRENT
from tests.support.polling import until
from tests.support.sampling import sampled
from tests.system.compat.compare import assert_compatible

pytestmark = pytest.mark.integration
FILES = sorted(folder.name for folder in COMPAT.glob("agent_files*"))
"""They were written against various releases, and all follow the manual of the last one."""
INSTANCES = {
    "a": {"address": "192.0.2.1", "weight": 3, "tags": ["blue", "large"], "meta": {"zone": "a"}},
    "b": {"address": "192.0.2.2", "backup": True},
    "c": {"address": "192.0.2.3", "draining": True, "tags": ["blue"]},
    "d": {"address": "2001:db8::1", "healthy": False},
}
EVENTS = Counter(started=1, registered=1, healthy=1, reloaded=1, elected=1, run_succeeded=1)
"""With one ``rendered`` for each file, these show that every task has done its work."""


@pytest.fixture
def files(request, tmp_path):
    """A directory with the agent's files."""
    return shutil.copytree(COMPAT / request.param, tmp_path / "agent")


@pytest.mark.parametrize("files", FILES, indirect=True)
def test_every_key_is_accepted(released_source, files):
    """The released and the current agent find the same tasks in a file that uses every key."""
    (files / "credentials").write_text("digest:agent:secret\n")
    certificates = ("certs", "init", "--server", f"1={HOST}", "--client", "agent")
    released_source.output("-m", "coord", *certificates, cwd=files)
    check = ("-m", "coord", "agent", "--config", files / "every-key.toml", "--check", "--json")
    released = json.loads(released_source.output(*check))
    assert released["valid"]
    assert_compatible(released, json.loads(CURRENT.output(*check)))


@pytest.mark.parametrize("files", sampled(FILES, [FILES[0], FILES[-1]]), indirect=True)
async def test_current_agent_replaces_the_released_one(released_source, files, tmp_path):
    """Events, job variables and rendered lines are kept, and the cron history continues."""
    with Server(tmp_path / "data") as server:
        server.serve(CURRENT)
        async with connect(server.client) as client:
            await client.create("/config", b'{"size": 4}')
            await client.create("/services/db", b"coord recipe group", make_parents=True)
            for name, record in INSTANCES.items():
                data = json.dumps(record | {"port": 5432}).encode()
                await client.create(f"/services/db/{name}", data)
            released = await _run_agent(released_source, files, client, server.client)
            history = json.loads((await client.get("/cron/history")).data)["runs"]
            current = await _run_agent(CURRENT, files, client, server.client)
            continued = await Scheduler(client, "/cron", every_s=1).history()
        assert_compatible(released, current)
        assert len(continued) > len(history)
        assert_compatible(history[0], asdict(continued[0]))


async def _run_agent(source, files, client, hosts):
    """Run ``running.toml`` until each task has worked, and describe the results."""
    # The renderers' state files stay, so that the current agent reads those of the release.
    (files / "out").mkdir(exist_ok=True)
    for file in files.glob("out/[!.]*"):
        file.unlink()
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "coord", "agent", "--config", "running.toml", "--json"),
        env=source.process_environment | {"COORD_HOSTS": hosts},
        cwd=files,
        stdout=asyncio.subprocess.PIPE,
    )
    try:
        tasks = tomllib.loads((files / "running.toml").read_text())
        # An election with a check reports "healthy" too, before or after the registration does.
        checked = sum("check_cmd" in each for each in tasks["elect"])
        awaited = EVENTS + Counter(rendered=len(tasks["render"]), healthy=checked)
        events = await _read_events(process.stdout, awaited)
        async with ServiceView(client, "web", root="/registered") as view:
            (instance,) = (await anext(s async for s in view.changes() if s.available)).available
        await until((files / "out" / "elected").exists)
        process.terminate()
        await process.communicate()
        assert process.returncode == 0
    finally:
        if process.returncode is None:
            process.kill()
            await process.communicate()
    return {
        "events": events,
        "instance": [instance.id, instance.endpoint, instance.weight, instance.tags],
        "metadata": dict(instance.meta),
        "files": {file.name: _lines(file) for file in files.glob("out/[!.]*")},
        "own template": (files / "out" / "functions").read_text(),
    }


async def _read_events(output, awaited):
    """The keys of each awaited event. A job fails if one of its variables is missing."""
    missing, keys = awaited.copy(), {}
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(120):
            while +missing and (line := await output.readline()):
                event = json.loads(line)
                assert not event["event"].endswith(("failed", "not_rendered")), event
                if event["event"] in awaited:
                    missing[event["event"]] -= 1
                    keys.setdefault(event["event"], {}).update(dict.fromkeys(event, True))
    assert not +missing, "the agent did not report these events"
    return keys


def _lines(file):
    """A shipped template may gain lines and change its comments."""
    lines = (line.partition("#")[0].strip(" ,") for line in file.read_text().splitlines())
    return dict.fromkeys(lines, True)
