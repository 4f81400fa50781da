"""The official Java shell, ``org.apache.zookeeper.ZooKeeperMain``, which ``zkCli.sh`` starts."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

import pytest

from tests.support.polling import wait_until
from tests.system.zookeeper_clients.java_shell import Shell
from tests.system.zookeeper_clients.lab import Lab
from tests.system.zookeeper_clients.security import OPEN, TLS_AND_LOGIN

pytestmark = [pytest.mark.needs("java"), pytest.mark.needs("zookeeper.jar")]


@pytest.fixture(scope="module", params=[OPEN, TLS_AND_LOGIN])
def mode(request: pytest.FixtureRequest) -> str:
    return request.param


def _wait_connected(shell: Shell, lab: Lab, times: int = 1) -> None:
    """Wait for the login too: with Netty, the client can drop a reply that arrives earlier."""
    state = "state:SyncConnected" if lab.security.is_open else "state:SaslAuthenticated"
    wait_until(lambda: shell.output.count(state) >= times, state)


@pytest.fixture
def shell(lab: Lab) -> Iterator[Shell]:
    """A shell whose root is the test's own directory."""
    made = Shell(lab.hosts + lab.root, *lab.security.java_flags)
    with contextlib.closing(made):
        _wait_connected(made, lab)
        yield made


def fields(answer: str) -> dict[str, str]:
    """The lines ``name = value`` of an answer."""
    return dict(re.findall(r"^(\w+) = (.*)$", answer, re.MULTILINE))


def test_create_get_set_ls_stat_and_delete_commands_work(shell: Shell) -> None:
    assert "Created /a" in shell.ask("create /a one")
    assert "already exists" in shell.ask("create /a one")
    assert "one" in shell.ask("get /a")
    assert fields(shell.ask("set -s -v 0 /a three"))["dataLength"] == "5"
    assert "version No is not valid" in shell.ask("set -v 9 /a x")
    assert "Created /a/s0000000000" in shell.ask("create -s /a/s")
    assert "Created /a/e" in shell.ask("create -e /a/e")
    assert "Created /a/es0000000002" in shell.ask("create -s -e /a/es")
    assert "Created /a/c" in shell.ask("create -c /a/c")
    assert "Created /a/t" in shell.ask("create -t 600000 /a/t")
    assert "[c, e, es0000000002, s0000000000, t]" in shell.ask("ls /a")
    stat = fields(shell.ask("stat /a"))
    assert (stat["dataVersion"], stat["numChildren"], stat["ephemeralOwner"]) == ("1", "5", "0x0")
    assert fields(shell.ask("stat /a/e"))["ephemeralOwner"] != "0x0"
    assert "5" in shell.ask("getAllChildrenNumber /a")
    assert "/a/e" in shell.ask("getEphemerals /")
    assert "not empty" in shell.ask("delete /a")
    assert "NoNode" in shell.ask("get /nothing") or "does not exist" in shell.output
    shell.ask("sync /a")
    shell.ask("deleteall /a")
    assert "/a" not in shell.ask("ls /").partition("[")[2].partition("]")[0]


def test_addauth_identity_appears_in_whoami_and_in_an_auth_acl(shell: Shell) -> None:
    assert "ip" in shell.ask("whoami")
    shell.ask("create /a x")
    assert "'world,'anyone\n: cdrwa" in shell.ask("getAcl /a")
    shell.ask("addauth digest eve:pass")
    assert "eve" in shell.ask("whoami")
    shell.ask("setAcl /a auth::cdrwa")
    assert "'digest,'eve:" in shell.ask("getAcl /a")
    assert "x" in shell.ask("get /a")


def test_watches_print_events_until_they_are_removed(shell: Shell, lab: Lab) -> None:
    with lab.control() as other:
        shell.ask("create /w x")
        shell.ask("create /p x")
        shell.ask("get -w /w")
        shell.ask("addWatch -m PERSISTENT_RECURSIVE /p")
        other.set(f"{lab.root}/w", b"1")
        other.create(f"{lab.root}/p/c")
        shell.wait_for("type:NodeDataChanged path:/w")
        shell.wait_for("type:NodeCreated path:/p/c")
        shell.ask("removewatches /p")
        other.set(f"{lab.root}/p/c", b"1")
        shell.ask("sync /p")
        assert "type:NodeDataChanged path:/p/c" not in shell.output


def test_count_quota_is_set_listed_with_its_usage_and_deleted(lab: Lab) -> None:
    # The quota commands ignore a chroot, so this shell has none.
    shell = Shell(lab.hosts, *lab.security.java_flags)
    with contextlib.closing(shell):
        _wait_connected(shell, lab)
        shell.ask(f"create {lab.root}/child xyz")
        shell.ask(f"setquota -n 5 {lab.root}")
        answer = shell.ask(f"listquota {lab.root}")
        assert "count=5,bytes=-1" in answer
        assert "count=2,bytes=3" in answer
        assert "setquota failed" not in shell.ask(f"delquota -n {lab.root}")
        assert "count=-1" in shell.ask(f"listquota {lab.root}")


def test_session_moves_to_another_server_when_its_server_is_killed(shell: Shell, lab: Lab) -> None:
    shell.ask("create -e /e x")
    owner = fields(shell.ask("stat /e"))["ephemeralOwner"]
    lab.kill_node_of(shell.pid)
    shell.wait_for("state:Disconnected")
    _wait_connected(shell, lab, times=2)
    assert fields(shell.ask("stat /e"))["ephemeralOwner"] == owner


def test_quit_closes_the_session_and_deletes_its_ephemerals(shell: Shell, lab: Lab) -> None:
    shell.ask("create -e /e x")
    shell.close()
    with lab.control() as other:
        assert other.exists(f"{lab.root}/e") is None
