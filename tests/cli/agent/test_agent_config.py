"""The agent's configuration file: parsing, error messages and reloading."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from coord.agent.tasks import Report
from coord.agent.vip.moves import warn_of_moves
from coord.cli.agent import config
from coord.model.errors import ConfigError
from coord_client import connect
from tests.support.cluster.processes import free_port

ROOT = Path(__file__).parents[3]
WEB = '[[register]]\nname = "web"\naddress = "10.0.0.1"\nport = 80\n'
CRON = '[[cron]]\nschedule = "@daily"\npath = "/job"\ncommand = "true"\n'
VIP = '[[vip]]\naddress = "10.0.0.1/24"\ndevice = "eth0"\npath = "/job"\n'
VIP6 = VIP.replace("10.0.0.1/24", "2001:db8::1/64")
RENDER = '[[render]]\ntemplate = "t.j2"\ndest = "out"\n'


@pytest.fixture
def load(tmp_path):
    """Load a file with the given text."""

    def loaded(text, **overrides):
        (tmp_path / "a.toml").write_text(text)
        return config.load(tmp_path / "a.toml", overrides)

    return loaded


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "a.toml: there are no tasks"),
        ("[dns]\nttl = \n", "line 2: invalid TOML"),
        ('[dns]\nlisten = [\n"a",\n\n', "line 2: invalid TOML"),
        ("\n[[regster]]\n", "line 2: unknown key 'regster'; did you mean 'register'"),
        (f"{WEB}{WEB}wieght = 2", "line 9: [register] unknown key 'wieght'; did you mean 'weight'"),
        (f"{WEB}hosts = 'h'", "line 5: [register] unknown key 'hosts'; connection settings go"),
        (f"{WEB}metrics_listen = 1", "line 5: [register] unknown key 'metrics_listen'; it goes"),
        (f"{WEB}weight = 0", "line 5: [register]"),
        (f"{WEB}weight = true", "line 5: [register] weight must be a string or a number"),
        (f"{WEB}backup = 'no'", "line 5: [register] backup must be true or false"),
        (f"{WEB}tags = ['a b']", "line 5: [register] tag: invalid tag"),
        (f"{WEB}rise = 2", "line 5: [register] rise needs check_tcp"),
        (f"{WEB}[register.check]\n\nhtp = 'x'", "line 7: [register] unknown key 'check_htp'"),
        (f"{WEB}command = '''\nrise = 1\n[dns]\n'''\nrise = 'x'", "line 9: [register] rise:"),
        (f"{CRON}{WEB.replace('port = 80', '')}", "line 5: [register] missing key port"),
        (CRON.replace("@daily", "* *"), "line 2: [cron] invalid schedule"),
        (CRON.replace("/job", "job"), "line 3: [cron] path:"),
        (CRON.replace('"true"', "[]"), "line 4: [cron] command must not be empty"),
        (f"{CRON}timezone = 'X'", "line 5: [cron] timezone 'X' is unknown"),
        (f"{CRON}max-delay = 1\nmax_delay = 2", "line 6: [cron] max_delay is set twice"),
        (f"{CRON}{CRON}keep = 1", "line 5: an earlier table already defines cron /job"),
        (f"{VIP}{VIP6}priority = 5", "line 5: [vip] an earlier table has the path /job, so"),
        (VIP + VIP.replace("/24", "/32"), "line 5: [vip] vip 10.0.0.1/24 already uses the address"),
        (f"{VIP}{CRON}", "line 5: [cron] vip 10.0.0.1/24 already uses the path /job"),
        (f"[[elect]]\npath = '/job'\ncommand = 'x'\n{VIP}", "line 4: [vip] elect /job already"),
        (VIP.replace('"10.0.0.1/24"', "[]"), "line 2: [vip] address must not be empty"),
        (f"{VIP}failover_time = 2", "line 5: [vip] failover_time:"),
        (f"{VIP}failover_time = 3\nfence_cmd = 'x'", "line 6: [vip] fence_cmd needs a failover"),
        ("[[dns]]\n[[dns]]\nttl = 1", "line 2: [dns] dns already uses the port 8600 of 127.0.0.1"),
        (f"{VIP}on_outage = 'hold'", "line 5: [vip] on_outage:"),
        ("\ndns = [{ttl = 'soon'}]", "line 2: [dns] ttl:"),
        (
            "[dns]\nttl =\u00a01",
            "line 2: invalid TOML: Invalid value (the line contains a no-break",
        ),
        ("dns = 1", "line 1: dns must be a table"),
        ("timeout = 1\nhosts = 'h:x'\n[dns]", "line 2: hosts:"),
        ("timeout = 1\nauth_file = 'none'\n[dns]", "line 2: auth_file:"),
    ],
)
def test_errors_name_their_line(load, text, expected):
    with pytest.raises(ConfigError, match=re.escape(expected)):
        load(text)


def test_equivalent_spellings_give_equal_tasks(load):
    """Otherwise a reload would restart a task whose table was only reformatted."""
    first = load(f"{WEB}tag = 'a'\ncheck_tcp = '10.0.0.1:80'\ndrain_time = 60")
    second = load(f"{WEB}tags = ['a']\ncheck.tcp = true\ndrain-time = '1m'\nbackup = false")

    assert first.tasks == second.tasks


def test_vip_tables_with_the_same_path_equal_one_table_with_several_addresses(load):
    both = '["10.0.0.1/24", "2001:db8::1/64@eth1"]'
    one = VIP.replace('"10.0.0.1/24"', both)
    tasks = load(VIP + VIP6.replace("eth0", "eth1")).tasks

    assert tasks == load(one).tasks == load(one.replace("address", "addresses")).tasks
    assert [*map(str, tasks[0].task.settings.bindings)] == [
        "10.0.0.1/24 on eth0",
        "2001:db8::1/64 on eth1",
    ]


def test_tasks_may_share_a_port_on_different_addresses_but_not_a_dest_file(load, tmp_path):
    assert len(load("[[dns]]\n[[dns]]\nlisten = '127.0.0.2:8600'").tasks) == 2
    (tmp_path / "t.j2").write_text("one")
    with pytest.raises(ConfigError, match="render out already uses the file"):
        load(RENDER + RENDER.replace('"out"', '"./out"') + "mode = '600'")


def test_values_that_start_with_a_dash_are_not_parsed_as_options(load):
    text = CRON.replace('"true"', '["--keep", "--", "1"]') + "identity = '--keep'"
    settings = load(text).tasks[0].task.settings

    assert (settings.command, settings.identity) == (("--keep", "--", "1"), "--keep")


def test_connection_settings(load, tmp_path):
    """File paths are relative to the configuration file, and options override its settings."""
    (tmp_path / "auth").write_text("digest:a:b\n")
    text = "hosts = ['a:1', 'b:2/app']\ntimeout = 3\nauth_file = 'auth'\n[dns]"
    target = load(text).target

    assert (target.hosts, target.timeout_s) == ("a:1,b:2/app", 3)
    assert target.auth == (("digest", "a:b"),)
    assert load(text, hosts="c:3").target.hosts == "c:3"


def test_templates(load, tmp_path):
    """A changed template changes the task. A syntax error names the line in both files."""
    (tmp_path / "t.j2").write_text("one")
    first = load(RENDER).tasks
    (tmp_path / "t.j2").write_text("two")
    assert load(RENDER).tasks != first

    (tmp_path / "t.j2").write_text("\n\n{% if %}")
    with pytest.raises(ConfigError, match=r"a\.toml, line 2: .*t\.j2\D+3"):
        load(RENDER)

    shipped = load(RENDER.replace("t.j2", "haproxy") + "var = {service = 'web'}").tasks[0].task
    assert shipped.settings.variables == (("service", "web"),)
    assert shipped.settings.dest == tmp_path / "out"


@pytest.mark.parametrize(
    ("written", "mode"),
    [("0o644", 0o644), ("0o0600", 0o600), ("644", 0o644), ("'0640'", 0o640), ("420", 0o420)],
)
def test_a_mode_is_octal_in_every_notation(load, tmp_path, written, mode):
    """TOML's 0o644 is the number 420, whose digits are a valid mode too."""
    (tmp_path / "t.j2").write_text("one")
    assert load(f"# mode = 0o644\n{RENDER}mode = {written}").tasks[0].task.settings.mode == mode


def test_tls_table(load):
    """The keys of [tls] are the --tls-* options."""
    assert load("tls = true\n[dns]").target.tls is not None
    with pytest.raises(ConfigError, match=r"line 3: .*missing\.crt"):
        load("[dns]\n[tls]\nca = 'missing.crt'")


@pytest.mark.integration
async def test_reload_and_stop(coord_cluster, tmp_path):
    """SIGHUP applies a valid file and rejects an invalid one; SIGTERM deregisters."""
    file = tmp_path / "a.toml"
    web = f"{WEB}drain_time = 0\n"
    file.write_text(f"hosts = '{coord_cluster.hosts}'\n{web}")
    command = [sys.executable, "-m", "coord", "agent", "--config", file, "--json"]
    agent = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)

    async def event(*names):
        while (found := json.loads(await agent.stdout.readline()))["event"] not in names:
            pass
        return found

    async def reload(text, hosts=coord_cluster.hosts):
        file.write_text(f"hosts = '{hosts}'\n{text}")
        agent.send_signal(signal.SIGHUP)
        return await event("reloaded", "reload_failed")

    try:
        async with connect(coord_cluster.hosts) as client:
            await event("registered")
            before = await client.exists("/services/web/10.0.0.1:80")
            assert "line 7" in (await reload(f"{web}x = 1"))["error"]
            nowhere = f"127.0.0.1:{free_port()}"
            assert nowhere in (await reload(f"timeout = 0.1\n{web}", nowhere))["error"]
            counts = await reload(web + CRON)
            assert (counts["started"], counts["stopped"], counts["unchanged"]) == (1, 0, 1)
            assert (await client.exists("/services/web/10.0.0.1:80")).czxid == before.czxid

            assert (await reload(f"timeout = 20\n{web}"))["stopped"] == 2
            await event("registered")
            agent.terminate()
            await event("stopped")
            assert await agent.wait() == 0
            assert await client.exists("/services/web/10.0.0.1:80") is None
    finally:
        if agent.returncode is None:
            agent.kill()
        await agent.communicate()


def test_hosts_defaults_to_coord_local_socket(load, monkeypatch):
    """The agent must use the same variable as every other command."""
    monkeypatch.delenv("COORD_HOSTS", raising=False)
    monkeypatch.setenv("COORD_LOCAL_SOCKET", "/run/coord.sock")

    assert load(WEB).target.hosts == "unix:/run/coord.sock"
    assert load(f"hosts = '127.0.0.1:2181'\n{WEB}").target.hosts == "127.0.0.1:2181"
    assert load(WEB, hosts="h:1").target.hosts == "h:1"


def test_a_directory_does_not_hide_a_shipped_template(load, tmp_path, monkeypatch):
    """For example, /etc has a directory with the name of the template `keepalived`."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "prometheus").mkdir()

    (named,) = load(RENDER.replace("t.j2", "prometheus")).tasks

    assert named.task.settings.template == "prometheus"


def _vip(*numbers, path=None, device="eth0", prefix=24):
    addresses = [f"10.0.0.{number}/{prefix}" for number in numbers]
    table = f"[[vip]]\naddress = {addresses}\ndevice = '{device}'\n"
    return table + (f"path = '{path}'\n" if path else "")


ONE, TWO = "/vips/10.0.0.1", "/vips/10.0.0.2"
EDITS = {
    "last other address retired": (_vip(1, 2, path=ONE), _vip(2), [2]),
    "new path": (_vip(1), _vip(1, path="/a"), [1]),
    "new path, device and prefix": (_vip(1), _vip(1, path="/a", device="br0", prefix=32), [1]),
    "moved between tables": (_vip(1, 3, path=ONE) + _vip(2), _vip(1) + _vip(2, 3, path=TWO), [3]),
    "new chroot": (_vip(1), f"hosts = '127.0.0.1/a'\n{_vip(1)}", [1]),
    "reordered": (_vip(1, 2, path=ONE), _vip(2, 1, path=ONE), []),
    "default path named": (_vip(1), _vip(2, 1, path=ONE), []),
    "no address kept": (_vip(1), _vip(2), []),
    "second network": (_vip(1), _vip(1) + _vip(2, 1, device="eth1", path=TWO), []),
    "second network retired": (_vip(1) + _vip(2, 1, device="eth1", path=TWO), _vip(1), []),
}


@pytest.mark.parametrize(("old", "new", "moved"), EDITS.values(), ids=EDITS)
def test_an_edit_that_moves_a_vip_to_another_election_gives_a_warning(load, old, new, moved):
    """A host with the old file and a host with the new one could both hold the address."""
    events = []
    warn_of_moves(load(old).vip_elections, load(new).vip_elections, Report(events.append))
    reported = [address for each in events for address in each.fields["addresses"]]
    assert reported == [f"10.0.0.{number}" for number in moved]


def test_naming_the_default_path_changes_no_task(load):
    assert load(_vip(1)).tasks == load(_vip(1, path=ONE)).tasks


def test_a_table_with_several_addresses_needs_a_path(load):
    with pytest.raises(ConfigError, match=f"several addresses need path, .* uses {TWO}"):
        load(_vip(2, 1))
