"""``coord config from-keepalived``: from keepalived.conf to a file that the agent accepts."""

from __future__ import annotations

import json
import re
import subprocess
import tomllib
import uuid
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from coord.agent.keepalived import routes
from coord.agent.render.template import READERS, Template, read_template
from coord.cli.agent import config
from coord.cli.root import root
from coord.model.instances import Instance

SAMPLES = Path("/usr/share/doc/keepalived/samples")
PAIR = """\
vrrp_script proxy {
    script "/bin/grep -q 'haproxy -W' /run/x"  ! the master process
    interval 2
    weight 2
    fall 3
}
vrrp_sync_group router {
    group {
        outside
        inside
    }
    notify /bin/echo
    sync_group_tracking_weight
}
vrrp_instance outside
{
    interface eth0
    priority 150
    preempt_delay 30
    advert_int 2
    garp_master_refresh 60
    authentication {
        auth_pass s3c'r}et
    }
    virtual_ipaddress {
        192.0.2.10/24 label eth0:1
        2001:db8::10
    }
    track_script { proxy }
    notify_master "/bin/echo start nat"
}
vrrp_instance inside {
    interface eth1
    virtual_ipaddress {
        10.0.0.1/8
    }
    virtual_routes {
        10.1.0.0/16 via 10.0.0.2
    }
}
"""
INSTANCE = "vrrp_instance a {{\ninterface eth0\nvirtual_ipaddress {{\n192.0.2.1\n}}\n{}\n}}\n"
UNICAST = "unicast_peer {\n192.0.2.3\n}"
LVS = """\
virtual_server 192.0.2.10 80 {
    delay_loop 6
    lb_algo wrr
    lb_kind DR
    protocol TCP
    persistence_timeout 50
    virtualhost www.example.com
    sorry_server 10.0.0.9 80
    real_server 10.0.0.5 8080 {
        weight 3
        HTTP_GET {
            url {
                path /health
                status_code 200 204
            }
            connect_timeout 3
            retry 2
        }
    }
}
"""


def _tracking(*scripts, options="", more=""):
    """An instance that tracks a script with each of these settings."""
    blocks = [
        f'vrrp_script s{n} {{\nscript "/bin/echo {n}"\n{each}\n}}\n'
        for n, each in enumerate(scripts)
    ]
    names = "".join(f"s{n} {options}\n" for n in range(len(scripts)))
    return "".join(blocks) + INSTANCE.format(f"track_script {{\n{names}}}\n{more}")


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Translate a text, or the bytes of a file."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(routes, "devices_without_arp", lambda: {"wg0"})

    def translated(text, *flags):
        Path("k.conf").write_bytes(text if isinstance(text, bytes) else text.encode())
        arguments = ["config", "from-keepalived", "k.conf", "--config-id", "lb1", *flags]
        return CliRunner().invoke(root, arguments)

    return translated


def _load(result):
    """The agent's tasks for the output. The test's folder stands for /etc/keepalived."""
    Path("agent.toml").write_text(result.stdout.replace('dest = "/etc/keepalived/', 'dest = "'))
    return config.load(Path("agent.toml"), {}).tasks


def test_a_sync_group_becomes_one_table(run):
    """Every line is either in the table or named, and the password is in neither."""
    Path("token").write_text("token:secret\n")
    result = run(PAIR, "--hosts", "127.0.0.1,127.0.0.2", "--auth-file", "token")

    assert tomllib.loads(result.stdout) == {
        "hosts": "127.0.0.1,127.0.0.2",
        "auth_file": str(Path("token").resolve()),
        "vip": [
            {
                "address": ["192.0.2.10/24", "2001:db8::10/128", "10.0.0.1/8@eth1"],
                "device": "eth0",
                "path": "/vips/10.0.0.1",
                "priority": 150,
                "preempt_after": 30,
                "failover_time": 6,
                "on_outage": "keep",
                "announce_interval": 5,
                "check_cmd": "/bin/grep -q 'haproxy -W' /run/x",
                "interval": 2,
                "check_timeout": 2,
                "rise": 1,
                "fall": 3,
                "on_gain": "/bin/echo start nat; /bin/echo GROUP router MASTER 0",
                "on_standby": "/bin/echo GROUP router BACKUP 0",
            }
        ],
    }
    risks, _, harmless = re.split(r"(?m)^\S.*\n", result.stderr)[1:]
    assert re.findall(r"k.conf:([\d-]+): ", risks) == ["4", "17", "32", "32", "33", "37-39"]
    assert re.findall(r"k.conf:([\d-]+): ", harmless) == ["22-24", "26"]
    assert result.stdout.endswith(re.sub(r"(?m)^(?=.)", "# ", result.stderr))
    assert "s3c" not in result.output
    assert len(_load(result)) == 1


def test_a_virtual_server_becomes_instances_and_a_template(run):
    result = run(LVS)
    made = tomllib.loads(result.stdout)
    real, sorry = made["register"]

    assert made["render"][0]["var"] == {
        "service": real["name"],
        "tag": real["tag"],
        "vip": "192.0.2.10",
        "port": 80,
        "balance": "wrr",
        "forward": "DR",
        "protocol": "TCP",
        "persistence": 50,
        "tcp_check": "no",
    }
    assert (sorry["address"], sorry["backup"]) == ("10.0.0.9", True)
    assert real.items() >= {
        ("check_http", "http://10.0.0.5:8080/health"),
        *(("check_status", "200,204"), ("check_header", "Host: www.example.com")),
        *(("port", 80), ("weight", 3), ("interval", 4), ("check_timeout", 3), ("fall", 3)),
    }
    assert "k.conf" not in result.stderr
    assert len(_load(result)) == 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "key", "value"),
    [
        ("nopreempt", "preempt_after", None),
        ("", "preempt_after", 0),
        ("nopreempt\npreempt", "preempt_after", 0),
        ("state MASTER\npriority 150\nnopreempt", "preempt_after", 0),
        ("state MASTER\npriority 150\npreempt_delay 9", "preempt_after", 0),
        ("priority 255\nnopreempt", "preempt_after", 0),
        ("strict_mode\npreempt_delay 9", "preempt_after", 0),
        ("state MASTER", "priority", 255),
        (f"{UNICAST}\ngarp_master_delay 30", "announce_interval", 5),
        ("advert_int 0.1", "failover_time", 3),
        ("advert_int 1.6", "failover_time", 6),
        ("advert_int 1.6\nversion 3", "failover_time", 5),
        ("}\nglobal_defs {\nvrrp_down_timer_adverts 7", "failover_time", 7),
        ("strict_mode\ndown_timer_adverts 7", "failover_time", 3),
        ("notify_master /bin/true\nnotify_master /bin/false", "on_gain", "/bin/true"),
        ("notify_backup /bin/true", "on_standby", "/bin/true"),
        ("notify_master A=b", "on_gain", "A\\=b"),
        ("@lb1 priority 7\n@lb2 priority 8\n@^lb1 priority 9", "priority", 7),
        ("$P=12\n$LINE=priority ${P}0\n$LINE", "priority", 120),
        ("$BOTH= \\\nnopreempt \\\npriority 5\n$BOTH", "priority", 5),
        ("priority high", "priority", 100),
        ("include conf.d/*.conf", "priority", 42),
        ("include ${_PWD}/conf.d/{a,b}.conf", "priority", 42),
        ("@lb1 include conf.d/a.conf", "priority", 42),
        ("@lb2 include conf.d/a.conf", "priority", 100),
        ("priority 7\n}", "priority", 7),
        ("priority 7\ntrack_script {", "priority", 7),
        ("track_interface {\neth1\n}", "check_cmd", "grep -qx 1 /sys/class/net/eth1/carrier"),
    ],
)
def test_settings_conditions_parameters_and_includes_are_read_as_in_keepalived(
    run, lines, key, value
):
    Path("conf.d").mkdir()
    Path("conf.d/a.conf").write_text("priority 42")

    assert tomllib.loads(run(INSTANCE.format(lines)).stdout)["vip"][0].get(key) == value


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "keywords"),
    [
        (INSTANCE.format("state BACKUP\nvirtual_router_id 5\nsmtp_alert"), []),
        ("global_defs {\nrouter_id a\nscript_user root\n}\n" + INSTANCE.format(""), []),
        (INSTANCE.format("notify_backup /bin/true\nnotify_fault /bin/true"), []),
        (INSTANCE.format("lower_prio_no_advert"), []),
        (_tracking("interval 2\nfall 3"), []),
        (LVS, []),
        (
            "global_defs {\nnotify_fifo /a\nscript_user pg\n}\n" + LVS,
            ["notify_fifo", "script_user"],
        ),
        *(
            (f"global_defs {{\n{line}\n}}\n" + INSTANCE.format(""), line.split()[:1])
            for line in (
                *("vrrp_strict", "vrrp_startup_delay 9", "vrrp_garp_interval 0.1", "vrrp_no_swap"),
                *(
                    "smtp_server ::1",
                    "enable_script_security",
                    "linkbeat_use_polling",
                    "instance a",
                ),
            )
        ),
        ("global_defs {\nvrrp_garp_interval 0\n}\n" + INSTANCE.format(""), []),
        ("global_defs {\nvrrp_strict\n}\n" + INSTANCE.format("strict_mode off"), []),
        (INSTANCE.format("no_accept"), ["no_accept"]),
        (INSTANCE.format("no_accept\npriority 255"), []),
        (INSTANCE.format("authentication {\nauth_type AH\n}"), ["authentication"]),
        (INSTANCE.format("") + LVS, []),
        (_tracking("interval 60") + LVS, ["vrrp_instance"]),
        (INSTANCE.format("no_such_keyword"), ["no_such_keyword"]),
        (INSTANCE.format("notify_backup /bin/true\nnotify_fault /bin/false"), ["notify_fault"]),
        (INSTANCE.format("notify_backup /bin/true\nnotify_stop /bin/true"), ["notify_stop"]),
        (INSTANCE.format("notify \"/bin/sh -c 'test $3 = STOP'\""), ["notify", "notify"]),
        (INSTANCE.format("notify_master /bin/true postgres"), ["notify_master"]),
        (INSTANCE.format("notify_master /no/such/file"), ["notify_master"]),
        (INSTANCE.format("version 3\nadvert_int 0.1"), ["advert_int"]),
        (INSTANCE.format("@lb2 priority 7"), ["@lb2"]),
        (INSTANCE.format("include missing.conf"), ["include"]),
        (_tracking("weight 2"), ["weight"]),
        (_tracking("interval 30\nrise 2"), ["rise"]),
        (_tracking("", "interval 60\nfall 3"), ["vrrp_script", "vrrp_script"]),
        (_tracking("interval 60", more="track_interface {\neth1\n}"), ["eth1"]),
        (LVS.replace("weight 3", "notify_down /bin/true"), ["notify_down"]),
        (LVS.replace("protocol TCP", ""), ["virtual_server"]),
        (LVS.replace("wrr", "fo"), ["lb_algo"]),
        (LVS.replace("wrr", "sh\nsh-fallback"), []),
        (LVS.replace("DR", "dr").replace("TCP", "tcp"), ["lb_kind"]),
        (LVS.replace("weight 3", "weight 0"), []),
        (LVS.replace("weight 3", "weight 0\nMISC_CHECK {\nmisc_dynamic\n}"), ["real_server"]),
        (_tracking("").replace("/bin/echo 0", "/bin/sh -c 'true &'"), ["script"]),
        (_tracking("").replace("/bin/echo 0", "</dev/null && exit 1"), ["script"]),
        (INSTANCE.format("notify_master \"/bin/sh -c 'true &'\""), []),
        (LVS.replace("HTTP_GET", "SSL_GET"), ["SSL_GET"]),
    ],
)
def test_strict_fails_only_if_an_omitted_setting_is_a_risk(run, text, keywords):
    """On failure no file is written, but the report is still printed."""
    result = run(text, "--strict", "--json", "-o", "out.toml")
    omitted = json.loads(result.stdout)["omitted"]

    assert [each["keyword"] for each in omitted if each["is_risk"]] == keywords
    assert [each["keyword"] for each in omitted[: len(keywords)]] == keywords
    assert (result.exit_code, Path("out.toml").exists()) == ((78, False) if keywords else (0, True))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            _tracking("interval 60\nfall 3", "interval 1"),
            {"check_cmd": ["/bin/echo 0", "/bin/echo 1"], "interval": 1, "fall": 1},
        ),
        (_tracking("weight 10", "weight 50", ""), {"check_cmd": ["/bin/echo 1", "/bin/echo 2"]}),
        (_tracking("weight 2", "weight -2"), {"check_cmd": ["/bin/echo 0", "/bin/echo 1"]}),
        (_tracking("weight 2 reverse", options="weight 0"), {"check_cmd": "! /bin/echo 0"}),
        (_tracking("weight 2 reverse", options="weight 0 noreverse"), {"check_cmd": "/bin/echo 0"}),
        (_tracking("weight 0 reverse\nrise 2\nfall 5"), {"rise": 5, "fall": 2}),
        (_tracking("weight 2", more="state MASTER"), {"check_cmd": None}),
        (_tracking("weight 2") + "vrrp_sync_group g {\ngroup {\na\n}\n}", {"check_cmd": None}),
    ],
)
def test_multiple_and_weighted_track_scripts_are_translated_into_checks(run, text, expected):
    """A quick check must not get the slowest timing. Weighted scripts may exclude each other, such
    as "primary" and "replica", so they cannot all be required.
    """
    table = tomllib.loads(run(text).stdout)["vip"][0]

    assert {key: table.get(key) for key in expected} == expected


@pytest.mark.parametrize(
    ("code", "is_reported"),
    [
        ("pgrep nginx || systemctl stop keepalived", True),
        ("/etc/init.d/keepalived stop", True),
        ("NAME=keepalived\nkillall $NAME", True),
        ("echo down; kill $(cat /run/keepalived.pid)", True),
        ("# Do not stop keepalived.\npgrep nginx >> /var/log/keepalived.log", False),
        ("logger keepalived: starting\n/etc/keepalived/start.sh", False),
    ],
)
@pytest.mark.parametrize("command", ["{}", "/bin/sh {}", "/bin/sh -c '{} now'"])
def test_a_script_that_stops_keepalived_is_reported(run, tmp_path, command, code, is_reported):
    """Such a script always exits with 0, so the address would stay with a dead service."""
    script = tmp_path / "check.sh"
    script.write_text(f"#!/bin/sh\n{code}\n")
    script.chmod(0o755)
    result = run(_tracking("").replace("/bin/echo 0", command.format(script)))

    assert ("k.conf:2: script: it seems to control" in result.stderr) == is_reported


@pytest.mark.parametrize(("devices", "code"), [(set(), 0), ({"eth0"}, 0), ({"eth0", "eth1"}, 78)])
def test_a_cluster_on_another_network_is_a_risk(run, monkeypatch, devices, code):
    """The holder would keep its session while its clients cannot reach it."""
    monkeypatch.setattr(routes, "devices_to", lambda _: devices)
    result = run(INSTANCE.format(""), "--strict")

    assert result.exit_code == code
    assert ("k.conf:2: interface: " in result.stderr) == bool(code)
    assert "another network than the clients" in result.stderr


@pytest.mark.parametrize(
    ("text", "keywords"),
    [
        (INSTANCE.format(""), []),
        (INSTANCE.format("unicast_src_ip 192.0.2.2"), []),
        (INSTANCE.format("virtual_ipaddress {\n10.0.0.1 dev lo\n}"), []),
        (PAIR.replace("interface eth1", f"interface eth1\n{UNICAST}"), []),
        (PAIR.replace("interface", f"{UNICAST}\ninterface"), ["unicast_peer"] * 2),
        (INSTANCE.format(UNICAST), ["unicast_peer"]),
        (INSTANCE.format("interface wg0"), ["vrrp_instance"]),
        (INSTANCE.format("").replace(".2.1", ".2.1 dev lo"), ["vrrp_instance"]),
        (INSTANCE.format("notify /bin/echo").replace("192.0.2.1", ""), ["vrrp_instance"]),
    ],
)
def test_on_outage_is_keep_only_if_the_holder_can_detect_its_successor(run, text, keywords):
    """Otherwise it is "release", and the report explains the cost and the alternative."""
    made = json.loads(run(text, "--json").stdout)
    risks = [each for each in made["omitted"] if each["is_risk"]]
    advice = re.compile(r'no primary while the cluster is down; set "keep"')

    assert made["tables"][0]["keys"]["on_outage"] == ("release" if keywords else "keep")
    assert [each["keyword"] for each in risks if advice.search(each["reason"])] == keywords


@pytest.mark.parametrize("servers", ["", LVS, LVS.replace("192.0.2.10 80", "fwmark 1")])
def test_only_an_lvs_director_gets_a_check_that_keepalived_is_running(run, servers):
    """That includes a director whose virtual servers stay in keepalived.conf."""
    table = tomllib.loads(run(INSTANCE.format("") + servers).stdout)["vip"][0]

    assert ("keepalived" in table.get("check_cmd", "")) == bool(servers)


@pytest.mark.skipif(not Path("/proc/self").exists(), reason="the check reads /proc")
@pytest.mark.parametrize(("name", "passes"), [("/usr/sbin/keepalived", True), ("other", False)])
def test_the_keepalived_check_fails_if_another_process_has_its_pid(run, name, passes):
    """A keepalived that was killed leaves its pid file behind."""
    check = tomllib.loads(run(INSTANCE.format("") + LVS).stdout)["vip"][0]["check_cmd"]
    words = [name, "-c", "echo $$; read line"]
    pipe = subprocess.PIPE
    with subprocess.Popen(words, executable="/bin/sh", stdin=pipe, stdout=pipe) as process:
        pid = process.stdout.readline()
        Path("keepalived.pid").write_bytes(pid)
        Path("checkers.pid").write_bytes(pid)
        code = subprocess.call(["/bin/sh", "-c", check.replace("/run/", "")])

    assert (code == 0) == passes


@pytest.mark.skipif(not Path("/proc/self").exists(), reason="the check reads /proc")
def test_the_keepalived_check_passes_only_while_the_virtual_servers_exist(run):
    """A stopping keepalived can stay for five seconds after its virtual servers are gone. They
    survive a crash of the checker process, which can happen on all directors at once.
    """
    check = tomllib.loads(run(INSTANCE.format("") + LVS).stdout)["vip"][0]["check_cmd"]
    command = ["/bin/sh", "-c", check.replace("/run/", "")]
    words = ["/usr/sbin/keepalived", "-c", "echo $$; read line"]
    options = {"executable": "/bin/sh", "stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(words, **options) as main:
        Path("keepalived.pid").write_bytes(main.stdout.readline())
        Path("checkers.pid").touch()  # Newer versions create the file before they need a checker.
        assert subprocess.call(command) != 0
        with subprocess.Popen(words, **options) as checker:
            Path("checkers.pid").write_bytes(checker.stdout.readline())
            assert subprocess.call(command) == 0

        assert subprocess.call(command) == 0  # A crash leaves the file.
        Path("checkers.pid").unlink()  # A stop removes it.
        assert subprocess.call(command) != 0


@pytest.mark.parametrize(("lines", "is_noted"), [("nopreempt", True), ("", False)])
def test_nopreempt_has_a_note(run, lines, is_noted):
    """After a partition, keepalived returns to the higher priority, and the agent does not."""
    result = run(INSTANCE.format(lines), "--strict", "--json")

    assert result.exit_code == 0
    assert any("nopreempt" in each for each in json.loads(result.stdout)["notes"]) == is_noted


@pytest.mark.parametrize(("prefix", "is_noted"), [("/64", True), ("/128", False), ("", False)])
def test_a_deprecated_ipv6_address_is_reported(run, prefix, is_noted):
    """The agent deprecates every IPv6 address, and keepalived only host addresses."""
    result = run(INSTANCE.format(f"virtual_ipaddress {{\n2001:db8::1{prefix}\n}}"), "--strict")
    assert (result.exit_code, "deprecated" in result.stderr) == (0, is_noted)


@pytest.mark.needs("pgrep")
@pytest.mark.parametrize(
    ("lines", "passes"),
    [
        ("process {}", True),
        ("process {}x", False),
        ("process ./{} 600", True),
        ("process ./{} 60", False),
        ("process ./{} 60\nparam_match initial", True),
        ("process ./{} 60\nparam_match partial", False),
        ("process ./{}\nfull_command", True),
        ("process ./{}\nparam_match", False),
        ("process {}\nquorum 2", False),
        ("process {}\nquorum_max 1", True),
        ("process {}\nquorum_max 0", False),
    ],
)
def test_a_tracked_process_becomes_a_check(run, lines, passes):
    """The process name must not be treated as a regular expression."""
    name = f"a+{uuid.uuid4().hex[:8]}"
    Path(name).symlink_to("/bin/sleep")
    text = f"vrrp_track_process p {{\n{lines.format(name)}\n}}\n"
    result = run(text + INSTANCE.format("track_process {\np\n}"))
    command = tomllib.loads(result.stdout)["vip"][0]["check_cmd"]
    with subprocess.Popen([f"./{name}", "600"]) as process:
        done = subprocess.run(["/bin/sh"], input=command.encode(), capture_output=True, check=False)
        process.kill()

    assert (done.returncode == 0, done.stderr) == (passes, b"")


def test_an_instance_without_addresses_becomes_an_election(run):
    """Such an instance moves a cloud provider's address with a script. An instance with a mistyped
    address is an error instead.
    """
    text = "vrrp_instance a {\nvirtual_router_id 7\npriority 9\nnotify /bin/echo\n}\n"
    result = run(text)

    assert tomllib.loads(result.stdout)["elect"] == [
        {
            "path": "/keepalived/7",
            "priority": 9,
            "preempt_after": 0,
            "failover_time": 5,
            "on_outage": "release",
            "on_gain": "/bin/echo INSTANCE a MASTER 9",
            "on_standby": "/bin/echo INSTANCE a BACKUP 9",
        }
    ]
    assert run(INSTANCE.format("notify /bin/echo").replace(".2.1", ".2.x")).exit_code == 78
    assert len(_load(result)) == 1


@pytest.mark.parametrize(
    ("first", "second", "is_shared"),
    [("10.0.0.5", "10.0.0.5", True), ("10.0.0.5", "10.0.0.6", False), ("::1", "::1", False)],
)
def test_two_hosts_share_a_tag_only_if_they_list_the_same_real_servers(
    run, first, second, is_shared
):
    """Otherwise two database hosts that each list only themselves would balance over both."""
    one = tomllib.loads(run(LVS.replace("10.0.0.5", first)).stdout)
    other = tomllib.loads(run(LVS.replace("10.0.0.5", second), "--config-id", "lb2").stdout)

    assert (one["render"][0]["var"]["tag"] == other["register"][0]["tag"]) == is_shared


def test_checkers_inherit_their_settings(run):
    """A virtual server's setting applies unless the real server or the checker overrides it."""
    text = """virtual_server 192.0.2.10 80 {
        protocol TCP\nweight 4\nretry 3\nconnect_timeout 9\ndelay_loop 5\npersistence_timeout
        real_server 10.0.0.5 80 {\nconnect_timeout 7\nTCP_CHECK {\nnb_get_retry 8\n}\n}
    }"""
    made = tomllib.loads(run(text).stdout)

    assert made["register"][0].items() >= {
        *(("weight", 4), ("fall", 4), ("check_timeout", 7), ("interval", (5 + 3 * 1) / 4))
    }
    assert made["render"][0]["var"]["persistence"] == 360
    assert "tcp_check" not in made["render"][0]["var"]


def test_the_report_names_the_kernel_settings_that_the_agent_changes(run):
    """They affect the whole host, and the guide's rollback has to undo those for LVS."""
    guide = (Path(__file__).parents[3] / "docs/guide/keepalived.md").read_text(encoding="utf-8")
    direct = LVS.replace("persistence_timeout 50", "")
    nat = direct.replace("lb_kind DR", "lb_kind NAT")

    def named(text):
        return set(re.findall(r"net\.ipv4\.vs\.(\w+)", text))

    every = {"conn_reuse_mode", "expire_nodest_conn", "expire_quiescent_template"}
    assert named(run(LVS).stderr) == every
    assert named(run(direct).stderr) == {"conn_reuse_mode"}
    assert named(run(nat).stderr) == set()
    assert named(run(nat.replace("protocol TCP", "protocol UDP")).stderr) == {"expire_nodest_conn"}
    assert "promote_secondaries" in run(PAIR).stderr
    assert named(guide.partition("### Going back with LVS")[2]) == every


@pytest.mark.needs("keepalived")
def test_the_rendered_file_keeps_the_persistence(run):
    """The file must not add a TCP check of port 80, because the original checked another port."""
    variables = {k: str(v) for k, v in tomllib.loads(run(LVS).stdout)["render"][0]["var"].items()}
    tagged = {variables["tag"]: [Instance(service="a", address="10.0.0.5", port=80)]}
    readers = SimpleNamespace(**dict.fromkeys(READERS))
    readers.instances, readers.resolve = lambda _, tag: tagged[tag], lambda host, _: host
    text = Template("keepalived", read_template("keepalived"), variables).render(readers)
    Path("out.conf").write_bytes(text)

    assert b"persistence_timeout 50\n" in text
    assert b"TCP_CHECK" not in text
    subprocess.run(["keepalived", "-t", "-f", "out.conf"], check=True)


def test_control_characters_in_names_and_commands_are_escaped(run):
    text = INSTANCE.format("x\x1b[2J\nnotify \"/bin/echo '\\n[[cron]]\x9b'\"").replace(
        " a ", " \x1b "
    )
    result = run(text)

    assert not re.search("[\x1b\x9b]", result.output)
    assert list(tomllib.loads(result.stdout)) == ["hosts", "vip"]


def test_shell_metacharacters_in_a_script_are_quoted(run):
    """In keepalived, scripts run without a shell."""
    result = run(INSTANCE.format('notify_master "/bin/echo a;b $(id) \\"c  d\\""'))
    command = tomllib.loads(result.stdout)["vip"][0]["on_gain"]

    assert subprocess.check_output(["/bin/sh", "-c", command], text=True) == "a;b $(id) c  d\n"
    assert "without a shell" in result.stderr


def test_line_endings_and_encodings_do_not_change_the_result(run):
    text = f"# r\u00e9seau\n{PAIR} ! l'\u00e9t\u00e9"
    expected = run(text).stdout
    for data in (text.encode("latin-1"), text.replace("\n", "\r\n").encode("utf-8-sig")):
        assert run(data).stdout == expected
    assert run(text.replace(" ", "\u00a0").replace("\n", "\r")).stdout == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "has no vrrp_instance or virtual_server"),
        ("\nvrrp_instance a {\n", "k.conf:2: } (left out): this block is not closed"),
        ("{", "line 1: unexpected {"),
        ('script "a', "line 1: a quotation mark is not closed"),
        (b'\nscript "a # caf\xe9"', "is not valid UTF-8 (line 2)"),
        (b"include caf\xe9.conf", "is not valid UTF-8 (line 1)"),
        (b'$A=a#\xe9\nscript "${A}"', "is not valid UTF-8 (line 2)"),
        ("include k.conf", "the includes are circular"),
        ("$A=$A $A\n$A", "line 2: too much text, or a circular parameter"),
    ],
)
def test_invalid_input_exits_with_78_and_writes_no_file(run, text, message):
    result = run(text, "-o", "out.toml")

    assert (result.exit_code, Path("out.toml").exists()) == (78, False)
    assert message in result.stderr


def test_the_output_file_matches_the_json_report_and_is_never_overwritten(run):
    report = json.loads(run(PAIR, "-o", "out.toml", "--json").stdout)

    assert report["tables"][0]["keys"] == tomllib.loads(Path("out.toml").read_text())["vip"][0]
    assert [each["keyword"] for each in report["omitted"]][:2] == ["weight", "interface"]
    assert run(LVS, "-o", "out.toml").exit_code == 78
    assert "[[vip]]" in Path("out.toml").read_text()


@pytest.mark.needs("keepalived")
def test_keepaliveds_sample_files_translate_into_valid_agent_files(run):
    """Samples that have only firewall marks or address ranges are refused."""
    samples = sorted(SAMPLES.glob("keepalived.conf.*"))
    if not samples:
        pytest.skip("keepalived was installed without its documentation")
    refused = set()
    for sample in samples:
        result = run(sample.read_bytes())
        if result.exit_code:
            assert "one address and port" in result.stderr, sample
            refused.add(sample.suffix)
        else:
            assert _load(result), sample

    assert refused <= {".fwmark", ".virtual_server_group"}


@pytest.mark.parametrize(("given", "scaled"), [((300, 100), [256, 85]), ((12_500, 1), [256, 1])])
def test_weights_above_256_are_scaled_down_in_proportion(run, given, scaled):
    servers = "".join(
        f"real_server 10.0.0.{n} 80 {{\nweight {w}\n}}\n" for n, w in enumerate(given, 1)
    )
    made = tomllib.loads(run(f"virtual_server 192.0.2.10 80 {{\n{servers}}}\n").stdout)

    assert [each["weight"] for each in made["register"]] == scaled
