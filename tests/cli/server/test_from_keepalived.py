"""``coord config from-keepalived``: from keepalived.conf to a file that the agent accepts."""

from __future__ import annotations

import json
import re
import subprocess
import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner

from coord.cli.agent import config
from coord.cli.root import root

SAMPLES = Path("/usr/share/doc/keepalived/samples")
PAIR = """\
vrrp_script proxy {
    script "/usr/bin/pgrep -f 'haproxy -W'"  ! the master process
    interval 2
    weight 2
    fall 3
}
vrrp_sync_group router {
    group {
        outside
        inside
    }
    notify /etc/notify.sh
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
    notify_master "/bin/systemctl start nat"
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
LVS = """\
virtual_server 192.0.2.10 80 {
    delay_loop 6
    lb_algo wrr
    lb_kind DR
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


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Translate a text, or the bytes of a file."""
    monkeypatch.chdir(tmp_path)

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
    result = run(PAIR, "--hosts", "h1,h2", "--auth-file", "token")

    assert tomllib.loads(result.stdout) == {
        "hosts": "h1,h2",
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
                "announce_interval": 60,
                "check_cmd": "/usr/bin/pgrep -f 'haproxy -W'",
                "interval": 2,
                "check_timeout": 2,
                "rise": 1,
                "fall": 3,
                "on_gain": "/bin/systemctl start nat; /etc/notify.sh GROUP router MASTER 0",
                "on_loss": "/etc/notify.sh GROUP router BACKUP 0",
            }
        ],
    }
    for verdict, lines in (("not", ["21-23", "36-38"]), ("partly", ["4", "12", "25"])):
        assert re.findall(rf"{verdict} carried over: k.conf:([\d-]+): ", result.stderr) == lines
        section = result.stdout.split(f"# {verdict.title()} carried over:")[1].split("\n\n")[0]
        assert re.findall(r"k.conf:([\d-]+): ", section) == lines
    assert "s3c" not in result.output
    assert len(_load(result)) == 1


def test_a_virtual_server_becomes_instances_and_a_template(run):
    """The checks keep their meaning."""
    result = run(LVS)
    made = tomllib.loads(result.stdout)
    sorry, real = made["register"]

    assert made["render"][0]["var"] == {
        "service": real["name"],
        "vip": "192.0.2.10",
        "port": 80,
        "balance": "wrr",
        "forward": "DR",
        "protocol": "TCP",
    }
    assert (sorry["address"], sorry["backup"]) == ("10.0.0.9", True)
    assert real.items() >= {
        ("check_http", "http://10.0.0.5:8080/health"),
        *(("check_status", "200,204"), ("check_header", "Host: www.example.com")),
        *(("port", 80), ("weight", 3), ("interval", 6), ("check_timeout", 3), ("fall", 3)),
    }
    assert "carried over" not in result.stderr
    assert len(_load(result)) == 3


@pytest.mark.parametrize(
    ("lines", "key", "value"),
    [
        ("nopreempt", "preempt_after", None),
        ("", "preempt_after", 0),
        ("advert_int 0.1", "failover_time", 3),
        ("@lb1 priority 7\n@lb2 priority 8\n@^lb1 priority 9", "priority", 7),
        ("$P=12\n$LINE=priority ${P}0\n$LINE", "priority", 120),
        ("$BOTH= \\\nnopreempt \\\npriority 5\n$BOTH", "priority", 5),
        ("priority high", "priority", 100),
        ("include conf.d/*.conf", "priority", 42),
        ("track_interface {\neth1\n}", "check_cmd", "grep -qx 1 /sys/class/net/eth1/carrier"),
    ],
)
def test_settings_and_syntax(run, lines, key, value):
    """Conditions, parameters and includes work as in keepalived."""
    Path("conf.d").mkdir()
    Path("conf.d/a.conf").write_text("priority 42")

    assert tomllib.loads(run(INSTANCE.format(lines)).stdout)["vip"][0].get(key) == value


def test_text_stays_text(run):
    """Scripts run without a shell in keepalived, so the translation must not gain one."""
    result = run(INSTANCE.format('notify_master "/bin/echo a;b $(id) \\"c  d\\""'))
    command = _load(result)[0].task.settings.on_gain

    assert subprocess.check_output(["/bin/sh", "-c", command], text=True) == "a;b $(id) c  d\n"
    assert "without a shell" in result.stderr


def test_line_ends_and_encodings(run):
    """A comment in Latin-1 is no obstacle."""
    text = f"# r\u00e9seau\n{PAIR}"
    expected = run(text).stdout
    for data in (text.encode("latin-1"), text.replace("\n", "\r\n").encode("utf-8-sig")):
        assert run(data).stdout == expected
    assert run(text.replace(" ", "\u00a0").replace("\n", "\r")).stdout == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "has no vrrp_instance or virtual_server"),
        ("\nvrrp_instance a {\n", "line 2: the block is not closed"),
        ("}", "line 1: unexpected }"),
        ('script "a', "line 1: a quotation mark is not closed"),
        ("include k.conf", "the includes are circular"),
        ("$A=$A $A\n$A", "line 2: too much text, or a circular parameter"),
    ],
)
def test_bad_input(run, text, message):
    """Nothing is written."""
    result = run(text, "-o", "out.toml")

    assert (result.exit_code, Path("out.toml").exists()) == (78, False)
    assert message in result.stderr


def test_output_file_and_json(run):
    """An existing file is not replaced."""
    report = json.loads(run(PAIR, "-o", "out.toml", "--json").stdout)

    assert report["tables"][0]["keys"] == tomllib.loads(Path("out.toml").read_text())["vip"][0]
    assert [each["keyword"] for each in report["omitted"]][:2] == ["weight", "notify"]
    assert run(LVS, "-o", "out.toml").exit_code == 78
    assert "[[vip]]" in Path("out.toml").read_text()


@pytest.mark.needs("keepalived")
def test_the_samples_of_keepalived(run):
    """Each gives a valid file, except those that have only firewall marks or address ranges."""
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
