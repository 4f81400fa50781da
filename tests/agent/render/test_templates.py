"""The shipped templates, tested with the programs that they configure."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import pwd
import socket
import subprocess
import sys
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest

from coord.agent.render import ipvs
from coord.agent.render.template import READERS, Template, read_template
from coord.agent.shell import failure_of, kill_group
from coord.model.errors import ConfigError
from coord_client.discovery import Instance, Service, drain
from tests.support.cluster.processes import free_port
from tests.support.namespaces import can_create_namespaces
from tests.support.polling import until
from tests.support.rendering import Renderer

NGINX_MAIN = """
daemon off; pid nginx.pid; error_log error.log; events {}
http {
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    include *.cfg;
}
"""
RELOAD = Path(__file__).parents[3] / "deploy/haproxy/reload.py"
DEMO = str(RELOAD.with_name("demo.cfg.j2"))
NGINX = "nginx -p . -e error.log -c nginx.conf"
START = {"haproxy": "haproxy -W -db -S unix@master.sock -f out.cfg", "nginx": NGINX}
CHECK = {
    "haproxy": "haproxy -c -dW -f {}",
    "nginx": f"{NGINX} -t",
    "keepalived": "keepalived -t -f {}",
}
BALANCES = {
    "haproxy": ["roundrobin", "leastconn", "source"],
    "nginx": ["round_robin", "least_conn", "ip_hash"],
    "keepalived": ["rr", "wrr", "lc", "wlc", "sh"],
}


def instance(address="127.0.0.2", port=81, **fields):
    """An instance of the service "web"."""
    return Instance(service="web", address=address, port=port, **fields)


FLEETS = {
    "none": [],
    "only a backup": [instance(backup=True)],
    "only unhealthy": [instance(healthy=False, meta={"0-a": "b"})],
    "only unresolved": [instance("unknown.test")],
    "only a draining backup": [instance(backup=True, draining=True)],
    "only draining": [instance(draining=True), instance("::1", draining=True, backup=True)],
    "only draining IPv6": [instance("::1", draining=True)],
    "mixed": [
        instance(weight=256),
        instance(id="_same.endpoint:" + "x" * 280),
        instance("::1", weight=3),
        instance("::1", 82, backup=True),
        instance("127.0.0.3", draining=True),
        instance("127.0.0.4", backup=True),
        instance("unknown.test"),
    ],
}


def rendered(name, fleet, dest=None, **variables):
    """The text of a shipped template for these instances."""
    readers = SimpleNamespace(
        instances=lambda *_, unhealthy=False: [each for each in fleet if each.healthy or unhealthy],
        services=lambda: ["web"],
        resolve=lambda host, *_: None if host.endswith(".test") else host,
        get=lambda *_: fleet[0].id,
        children=lambda _: ["c-1"] if fleet else [],
    )
    return Template(name, read_template(name), variables, dest=dest).render(readers).decode()


def needs(*tools):
    """One parameter for each tool."""
    return [pytest.param(tool, marks=pytest.mark.needs(tool)) for tool in tools]


@pytest.fixture(autouse=True)
def _directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "nginx.conf").write_text(NGINX_MAIN)


@pytest.mark.parametrize("tool", needs(*BALANCES))
def test_every_rendered_file_passes_the_programs_config_check(tool, tmp_path):
    listen = f"127.0.0.1:{free_port()}"
    first, second = {
        "haproxy": (
            {"bind": listen, "mode": "tcp"},
            {"bind": listen, "health": "/", "stats": "[::1]:1", "user": "nobody"},
        ),
        "nginx": ({"listen": listen}, {"listen": listen, "server_name": "a", "upstream": "b"}),
        "keepalived": (
            {"vip": "192.0.2.1"},
            {"vip": "2001:db8::1", "protocol": "udp", "persistence": "60"},
        ),
    }[tool]
    cases = [("mixed", first | {"balance": each}) for each in BALANCES[tool]]
    cases += [(fleet, first | {"balance": BALANCES[tool][-1]}) for fleet in list(FLEETS)[:-1]]
    cases += [(fleet, second) for fleet in FLEETS]
    if tool == "keepalived":
        cases += [
            (fleet, first | {"forward": each, "port": "81"})
            for each in ("DR", "TUN")
            for fleet in ("mixed", "only draining")
        ]
    for text in sorted({rendered(tool, FLEETS[it], service="web", **more) for it, more in cases}):
        (tmp_path / "out.cfg").write_text(text)
        command = CHECK[tool].format(tmp_path / "out.cfg").split()
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, text + done.stdout + done.stderr


def _program(tool, template, variables, command, sign):
    marks = pytest.mark.needs(tool, "ip")
    return pytest.param(template, variables, command, sign, marks=marks, id=Path(template).name)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("template", "variables", "command", "sign"),
    [
        _program("haproxy", "haproxy", {"service": "web"}, "haproxy -Ws -f out.cfg", None),
        _program("haproxy", DEMO, {}, "haproxy -Ws -f out.cfg", None),
        _program(
            "nginx",
            "nginx",
            {"service": "web"},
            f"{NGINX} -g 'error_log stderr notice;'",
            "start worker process ",
        ),
        # On a kernel without IPVS, this is as far as a valid virtual server gets keepalived.
        _program(
            "keepalived",
            "keepalived",
            {"service": "web", "vip": "192.0.2.1"},
            'keepalived -nlG -f "$PWD/out.cfg" -p "$PWD/$$.pid" -c "$PWD/$$-checker.pid"',
            "Can't initialize ipvs",
        ),
    ],
)
async def test_each_program_starts_with_every_rendered_file(
    template, variables, command, sign, socket_path
):
    """A program has started when it notifies systemd or logs ``sign``. The config check is not
    enough: keepalived accepts an empty file and then hangs.
    """
    if not can_create_namespaces():
        pytest.skip("needs root: creates network namespaces")
    for text in sorted({rendered(template, fleet, **variables) for fleet in FLEETS.values()}):
        Path("out.cfg").write_text(text)
        await _wait_started(command, sign, socket_path)


async def _wait_started(command, sign, socket_path):
    def is_ready():
        has_ended, log = program.returncode is not None, Path("log").read_text()
        if sign and sign in log:
            return True
        assert not has_ended, log
        assert "no configuration to run" not in log
        with contextlib.suppress(BlockingIOError):
            return b"READY=1" in systemd.recv(4096, socket.MSG_DONTWAIT)

    Path("log").write_text("")
    socket_path.unlink(missing_ok=True)
    argv = ["unshare", "-n", "sh", "-c", f"ip link set lo up && exec {command} >log 2>&1"]
    environment = {**os.environ, "NOTIFY_SOCKET": str(socket_path)}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(socket_path))
        program = await asyncio.create_subprocess_exec(*argv, env=environment, process_group=0)
        try:
            await until(is_ready)
        finally:
            kill_group(program.pid)
            await program.wait()


@pytest.mark.needs("promtool")
def test_promtool_accepts_every_rendered_target_file():
    """``promtool check config`` also parses the target files that the configuration names."""
    for index, fleet in enumerate(FLEETS.values()):
        Path(f"{index}.json").write_text(rendered("prometheus", fleet))
    job = {"job_name": "coord", "file_sd_configs": [{"files": ["*.json"]}]}
    Path("main.yml").write_text(json.dumps({"scrape_configs": [job]}))
    assert subprocess.run(["promtool", "check", "config", "main.yml"], check=False).returncode == 0


PACKAGED = {
    "user haproxy",
    "group haproxy",
    "chroot /var/lib/haproxy",
    "log /dev/log local0",
    "stats socket /run/haproxy/admin.sock mode 660 level admin",
}


@pytest.mark.parametrize(
    ("dest", "uid", "variables", "expected"),
    [
        ("/etc/haproxy/haproxy.cfg", 1000, {}, PACKAGED),
        ("/etc/haproxy/haproxy.cfg", 0, {"user": "", "log": ""}, set()),
        ("haproxy.cfg", 0, {}, {"user haproxy", "group haproxy"}),
        ("haproxy.cfg", 0, {"user": "nobody"}, set()),
        ("haproxy.cfg", 1000, {}, set()),
    ],
)
def test_haproxy_template_keeps_the_distributions_security_settings(
    monkeypatch, dest, uid, variables, expected
):
    """The settings are omitted if an ordinary user starts HAProxy, which then could not
    apply them.
    """
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    monkeypatch.setattr(os.path, "exists", lambda _: True)
    monkeypatch.setattr(pwd, "getpwnam", lambda _: None)
    text = rendered("haproxy", [], Path(dest), service="web", **variables)
    assert {line.strip() for line in text.splitlines()} & PACKAGED == expected


def test_haproxy_keeps_idle_tcp_connections_for_a_day_by_default():
    text = rendered("haproxy", [], service="db", mode="tcp")
    assert "timeout tunnel 24h\n" in text
    assert "hard-stop-after 24h\n" in text
    assert "timeout tunnel 5m\n" in rendered("haproxy", [], service="db", idle_timeout="5m")


def test_nginx_is_not_hidden_by_the_default_site(monkeypatch):
    """A server with a name, or on another port, has no such conflict."""
    monkeypatch.setattr(os.path, "exists", lambda _: True)
    for variables, expected in ({}, True), ({"server_name": "a"}, False), ({"listen": "81"}, False):
        text = rendered("nginx", [], Path("/etc/nginx/conf.d/a.conf"), service="web", **variables)
        assert ("server_name ~^;" in text) is expected


def test_keepalived_lists_the_servers_of_one_address_family_with_their_weights():
    """A draining server has weight 0, and a backup is the sorry server."""
    words = " ".join(
        rendered("keepalived", FLEETS["mixed"], service="web", vip="192.0.2.1").split()
    )
    assert "real_server 127.0.0.2 81 { weight 256 " in words
    assert "real_server 127.0.0.3 81 { weight 0 " in words
    assert "sorry_server 127.0.0.4 81 " in words
    assert words.count("real_server") == 2


@pytest.mark.parametrize("fleet", ["only draining", "only a draining backup"])
def test_keepalived_sends_nothing_to_a_service_that_is_all_draining(fleet):
    """The servers stay listed to keep their open connections. Only a placeholder server, which is
    down, has a nonzero weight.
    """
    text = rendered("keepalived", FLEETS[fleet], service="web", vip="192.0.2.1")
    words = " ".join(text.split())
    assert "real_server 127.0.0.2 81 { weight 0 " in words
    assert "real_server 127.0.0.1 1 { weight 1 lvs_method NAT TCP_CHECK { alpha } }" in words
    assert words.count("real_server") == 2
    assert "sorry_server" not in words


IPVS_DEFAULTS = {"conn_reuse_mode": 1, "expire_nodest_conn": 0, "expire_quiescent_template": 0}


@pytest.fixture
def sysctls(tmp_path, monkeypatch):
    """A directory that stands in for the IPVS sysctls, with the kernel's defaults."""
    monkeypatch.setattr(ipvs, "DIRECTORY", tmp_path / "vs")
    ipvs.DIRECTORY.mkdir()
    for name, value in IPVS_DEFAULTS.items():
        (ipvs.DIRECTORY / name).write_text(f"{value}\n")
    return ipvs.DIRECTORY


@pytest.fixture
def setting(sysctls):
    """The only sysctl that a persistent virtual server still lacks."""
    (sysctls / "expire_nodest_conn").write_text("1\n")
    return sysctls / "expire_quiescent_template"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "before", "changed"),
    [
        ({}, {}, {}),
        ({"forward": "DR"}, {}, {"conn_reuse_mode": 2}),
        ({"forward": "TUN"}, {}, {"conn_reuse_mode": 2}),
        ({"forward": "DR"}, {"conn_reuse_mode": 3}, {}),
        ({"forward": "DR"}, {"conn_reuse_mode": 0}, {}),
        ({"protocol": "UDP"}, {}, {"expire_nodest_conn": 1}),
        ({"persistence": "60"}, {}, {"expire_nodest_conn": 1, "expire_quiescent_template": 1}),
    ],
    ids=str,
)
async def test_a_client_that_reuses_a_port_can_leave_a_stopped_server(
    client, sysctls, variables, before, changed
):
    """With its defaults, IPVS balances a reused port again only for TCP with NAT and without
    persistence. The settings affect the whole host, so the others must keep their values.
    """
    for name, value in before.items():
        (sysctls / name).write_text(f"{value}\n")
    given = (("service", "web"), ("vip", "192.0.2.1"), *variables.items())
    template = read_template("keepalived")

    await Renderer(client, Path("out"), template, variables=given, reload="true").once()

    found = {each.name: int(each.read_text()) for each in sysctls.iterdir()}
    assert found == IPVS_DEFAULTS | before | changed


def persistent(client, dest, persistence="60", **settings):
    """A renderer of the keepalived template."""
    variables = (("service", "web"), ("vip", "192.0.2.1"), ("persistence", persistence))
    return Renderer(
        client, Path(dest), read_template("keepalived"), variables=variables, **settings
    )


@pytest.mark.slow
async def test_a_persistent_virtual_server_enables_the_ipvs_sysctl_for_draining(client, setting):
    """Without the sysctl, the kernel keeps persistent clients on a server of weight 0. The file is
    written even if the sysctl cannot be set.
    """

    async def events(persistence):
        renderer = persistent(client, "out", persistence, reload="true")
        await renderer.once()
        return [each.name for each in renderer.events if each.name != "no_instances"]

    written = ["rendered", "reloaded"]
    setting.unlink()
    assert await events("60") == written  # IPVS is not loaded yet.
    setting.write_text("0\n")
    assert (await events("0"), setting.read_text()) == (written, "0\n")
    assert (await events("60"), setting.read_text()) == ([*written, "sysctl_set"], "1\n")
    assert await events("60") == []
    setting.write_text("0\n")  # After a reboot, the file is already current.
    assert await events("60") == ["sysctl_set"]
    setting.unlink()
    setting.mkdir()
    assert await events("30") == [*written, "sysctl_failed"]

    # The task must not be "current" while a drain would have no effect.
    async with Renderer(client, Path("copy"), Path("out").read_text()) as renderer:
        await until(lambda: Path("copy").exists() and renderer.state == "failing")
        setting.rmdir()
        setting.write_text("1\n")
        await until(lambda: renderer.state == "current")


@pytest.mark.slow
@pytest.mark.parametrize(
    "commands",
    [
        {},
        {"check": "true {}"},
        {"check": "false {}", "reload": "true"},
        {"check": "false", "reload": "true"},
        {"reload": "false"},
    ],
    ids=str,
)
async def test_the_sysctl_is_not_set_for_a_file_that_keepalived_has_not_loaded(
    client, setting, commands
):
    """Otherwise a trial run would move the persistent clients of every virtual server on
    the host.
    """
    with contextlib.suppress(ConfigError):
        await persistent(client, "out", **commands).once()
    async with persistent(client, "out", **commands) as renderer:
        await until(lambda: renderer.report.hooks.status and renderer.state == "failing")

    assert setting.read_text() == "0\n"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["etc/keepalived", "usr/local/etc/keepalived/conf.d"])
async def test_a_file_in_keepaliveds_directory_sets_the_sysctl_without_a_reload_command(
    client, setting, name
):
    """Something else, such as a path unit or the script that renders it, may reload keepalived."""
    trial = persistent(client, "keepalived")
    await trial.once()
    assert setting.read_text() == "0\n"
    assert "net.ipv4.vs.expire_quiescent_template=1" in trial.said("sysctl_failed")[0]
    assert "expire_nodest_conn" not in trial.said("sysctl_failed")[0]  # It is already on.

    Path(name).mkdir(parents=True)
    await persistent(client, f"{name}/once.conf").once()
    assert setting.read_text() == "1\n"

    setting.write_text("0\n")
    async with persistent(client, f"{name}/web.conf") as renderer:
        await renderer.wait_said("sysctl_set")
    assert setting.read_text() == "1\n"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{% if 1 %}\n{{ servces() }}{% endif %}", "line 2: unknown function 'servces'"),
        (read_template("haproxy"), "'service' is undefined"),
        ("\n{% for each in instances(name) %}{% endfor %}", "line 2: 'name' is undefined"),
    ],
    ids=["function", "output", "argument"],
)
def test_an_undefined_name_is_detected_before_rendering(text, message):
    """The agent would otherwise replace a working task with one that cannot render."""
    with pytest.raises(ConfigError, match=message):
        Template("t", text, {})


def test_optional_local_and_builtin_names_are_not_reported_as_undefined():
    text = (
        "{{ a | default(1) }}{% if b is defined %}{{ b }}{% endif %}{{ range(2) | join }}"
        "{% if true %}{% set c = 2 %}{% macro m() %}3{% endmacro %}{% endif %}{{ c }}{{ m() }}"
    )
    readers = SimpleNamespace(**dict.fromkeys(READERS))
    assert Template("t", text, {}).render(readers) == b"10123"


def test_prometheus_template_renders_a_list_of_target_groups():
    assert json.loads(rendered("prometheus", [])) == []
    assert json.loads(
        rendered("prometheus", [instance("::1", id="a", tags=["x", "y"], meta={"a-b": "c"})])
    ) == [
        {
            "targets": ["[::1]:81"],
            "labels": {
                "service": "web",
                "__meta_coord_id": "a",
                "__meta_coord_tags": ",x,y,",
                "__meta_coord_metadata_a_b": "c",
            },
        }
    ]


def _second_loopback():
    with contextlib.suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):
        return "::1"
    return "localhost"


async def _backend(stack, client, name, address="127.0.0.1", **fields):
    """Serve ``name`` over HTTP and register it."""

    async def answer(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\n" + name.encode())

    port = free_port()
    await stack.enter_async_context(await asyncio.start_server(answer, address, port))
    service = Service(client, "web", id=name, address=address, port=port, **fields)
    return await stack.enter_async_context(service)


async def _wait_answers(port, expected):
    """Wait until twelve requests in a row are spread as ``expected``."""
    found = Counter()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(60):
            while found != expected:
                await asyncio.sleep(0.02)
                with contextlib.suppress(ConnectionRefusedError):
                    found = Counter([await _ask(port) for _ in range(12)])
    assert found == expected


async def _ask(port):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        writer.write(b"GET / HTTP/1.0\r\nHost: test\r\n\r\n")
        reply = (await reader.read()).decode()
    return reply[-1] if reply[9:12] == "200" else reply[9:12]


@pytest.mark.integration
@pytest.mark.parametrize("tool", needs("haproxy", "nginx"))
@pytest.mark.smoke
async def test_traffic_follows_instance_weights_drains_health_and_backups(tool, client, tmp_path):
    port = free_port()
    reload = {
        "haproxy": f"{sys.executable} {RELOAD} master.sock",
        "nginx": f"{NGINX} -s reload",
    }[tool]
    variables = (
        ("service", "web"),
        ("bind" if tool == "haproxy" else "listen", f"127.0.0.1:{port}"),
    )
    file = (client, tmp_path / "out.cfg", read_template(tool))
    await Renderer(*file, variables=variables).once()
    async with contextlib.AsyncExitStack() as stack:
        balancer = await asyncio.create_subprocess_exec(*START[tool].split())
        stack.push_async_callback(balancer.wait)
        stack.callback(balancer.terminate)
        await _wait_answers(port, {"503" if tool == "haproxy" else "502": 12})

        await _backend(stack, client, "a", weight=3)
        second = await _backend(stack, client, "b", _second_loopback())
        await _backend(stack, client, "c", backup=True)
        renderer = Renderer(*file, variables=variables, check=CHECK[tool], reload=reload)
        await stack.enter_async_context(renderer)
        await _wait_answers(port, {"a": 9, "b": 3})
        await drain(client, "web", "a")
        await _wait_answers(port, {"b": 12})
        await second.set_health(False)
        await _wait_answers(port, {"c": 12})
    assert not renderer.said("not_rendered")


@pytest.mark.integration
@pytest.mark.needs("haproxy")
async def test_the_haproxy_reload_script_reports_whether_each_reload_succeeded(tmp_path):
    """The reloads begin while HAProxy is starting, and follow each other without a pause."""
    port = free_port()

    def configure(status):
        (tmp_path / "out.cfg").write_text(
            f"frontend f\n mode http\n timeout client 9s\n bind 127.0.0.1:{port}\n"
            f" http-request return status {status}\n"
        )

    async def reload(status):
        configure(status)
        return await failure_of(f"{sys.executable} {RELOAD} master.sock", 60)

    configure(400)
    haproxy = await asyncio.create_subprocess_exec(*START["haproxy"].split())
    try:
        for status in (401, 402, 403):
            assert await reload(status) is None
        await _wait_answers(port, {"403": 12})
        assert "keeps the old one" in (await reload("wrong")).text
        assert await reload(404) is None
        await _wait_answers(port, {"404": 12})
    finally:
        haproxy.terminate()
        await haproxy.wait()
