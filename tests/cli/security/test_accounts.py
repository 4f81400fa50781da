"""``coord user``, ``coord role`` and ``coord token`` against a cluster; credential files."""

from __future__ import annotations

import asyncio
import json
import urllib.request
from contextlib import nullcontext
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner

from coord.cli.common import ask, credentials, exits
from coord.cli.root import root
from coord.model.errors import AuthFailedError, ConfigError, NotReadyError, OperationTimeoutError
from coord_client import connect
from tests.support.cluster.processes import HOST, ServedNode, free_port, initial_members
from tests.support.polling import until


def run(*argv, code=0, **env):
    """The result of a command that must exit with ``code``."""
    result = CliRunner(env=env).invoke(root, [str(it) for it in argv])
    assert result.exit_code == code, result.output
    return result


def ready(hosts, **options):
    """Wait until the server opens sessions, and so accepts account changes."""

    async def wait():
        async with connect(hosts, **options):
            pass

    asyncio.run(wait())


@pytest.mark.slow
def test_listings_show_the_ancestors_of_a_granted_subtree_without_their_values(coord_cluster):
    """Within the listing, only a znode that its ACL hides causes an error."""
    host = next(iter(coord_cluster.servers.values()))
    ready(host)
    admin = {"COORD_HOSTS": host}
    for path in ("/teams", "/teams/blue", "/teams/blue/a", "/teams/red", "/other"):
        run("create", path, "v", **admin)
    run("role", "add", "blue", "--read", "/teams/blue", **admin)
    run("user", "add", "ann", "--role", "blue", "--no-password", **admin)
    ann = {**admin, "COORD_AUTH": run("token", "create", "ann", **admin).stdout}

    assert run("tree", "--values", **ann).stdout.splitlines() == [
        "/",
        "└── teams",
        "    └── blue = v",
        "        └── a = v",
        "3 znodes",
    ]
    listed = json.loads(run("ls", "-l", "--json", **ann).stdout)
    assert (listed["path"], set(listed)) == ("/teams", {"path", "stat"})
    assert "no role" in run("tree", "/other", code=exits.REFUSED, **ann).stderr
    run("acl", "set", "/teams/blue/a", "sasl:bob:cdrwa", **admin)
    denied = run("ls", "-l", "/teams/blue", code=exits.REFUSED, **ann)
    assert denied.stdout.splitlines()[1].split() == ["a", "-", "-", "-", "permission", "denied"]


def test_a_certificate_subject_that_is_not_in_rfc_2253_form_is_refused(coord_cluster):
    """Other forms, such as those that openssl prints, could never match a certificate."""
    host = next(iter(coord_cluster.servers.values()))
    ready(host)
    add = ("user", "add", "--hosts", host, "--certificate")
    for wrong in ("a", "CN = a", "CN=a, O=b", "CN=a ,O=b", "/CN=a", "subject=CN=a", "cn=a"):
        assert "RFC 2253" in run(*add, wrong, "ann", code=exits.REFUSED).stderr
    for number, right in enumerate(("CN=Ann Lee,O=A\\, B", "CN=\\ é\\ +UID=1", "1.2.3=#1601")):
        run(*add, right, f"user{number}")
    run(*add, "emailAddress=a@b", "mail")
    assert "1.2.840.113549.1.9.1=#1603614062" in run("user", "list", "--hosts", host).stdout


@pytest.mark.slow
async def test_a_client_reports_that_its_token_was_revoked(coord_cluster, caplog):
    """It keeps reconnecting, which would otherwise look like an idle watch or an outage."""
    host = next(iter(coord_cluster.servers.values()))
    async with connect(host) as operator:
        await operator.admin.add_user("ann", roles=["admin"])
        token = await operator.admin.create_token("ann")
        async with connect(host, auth=[("token", token)]) as ann:
            await operator.admin.revoke_token(token.split("_")[1], force=True)
            await until(lambda: "still trying: the token credential was refused" in caplog.text)
            with pytest.raises(OperationTimeoutError, match="token credential was refused"):
                await ann.get("/", timeout_s=0.05)
    assert token not in caplog.text


@pytest.mark.slow
def test_an_operator_sets_up_and_revokes_a_user(coord_cluster):
    """The token is used on another server than the one that issued it."""
    first, second, _ = coord_cluster.servers.values()
    ready(first)
    admin = {"COORD_HOSTS": first}
    run("role", "add", "app", "--write", "/app", "--read", "/config", **admin)
    added = run("user", "add", "ann", "--role", "app", "--no-password", **admin)
    token = json.loads(run("token", "create", "ann", "--ttl", "1d", "--json", **admin).stdout)
    ann = {"COORD_HOSTS": second, "COORD_AUTH": token["token"]}

    assert "auth.required" in added.stderr
    assert "role:app" in run("user", "whoami", **ann).stdout
    run("create", "/app", **ann)
    assert "no role" in run("create", "/other", code=exits.REFUSED, **ann).stderr
    run("user", "list", code=exits.REFUSED, **ann)
    assert run("role", "list", **admin).stdout.split()[-3:] == ["app", "read", "/config"]
    assert run("user", "list", **admin).stdout.split()[4:] == ["ann", "app", "tokens", "only"]
    assert token["id"] in run("token", "list", "ann", **admin).stdout

    run("role", "grant", "app", "write", "/other", **admin)
    run("create", "/other", **ann)
    run("role", "revoke", "app", "/other", **admin)
    run("delete", "/other", code=exits.REFUSED, **ann)
    revoked = run("token", "revoke", token["token"], **admin)
    assert token["token"] not in revoked.output
    run("delete", "/app", code=exits.REFUSED, **ann)
    run("user", "update", "ann", "--remove-role", "app", **admin)
    run("role", "delete", "app", **admin)
    run("user", "delete", "ann", **admin)
    assert run("user", "list", "--json", **admin).stdout == ""


@pytest.mark.slow
async def test_concurrent_changes_on_different_servers_all_apply(coord_cluster):
    """The changes conflict and are retried. The listing needs more than one page."""
    first, second, _ = coord_cluster.servers.values()
    async with connect(first) as one, connect(second) as two:
        names = [f"user{n:02}" for n in range(60)]
        await asyncio.gather(*((one, two)[n % 2].admin.add_user(it) for n, it in enumerate(names)))

        assert [user["name"] for user in await two.admin.users()] == names


@pytest.mark.integration
def test_lockout_recovery_and_restore(tmp_path):
    """The manual's procedure works, and users survive a crash, a backup and a restore. The
    operator chooses whether tokens survive a restore, and must do so for a backup."""
    node, http = ServedNode(1, tmp_path / "node"), f"{HOST}:{free_port()}"
    digest, backup = tmp_path / "rescue.digest", tmp_path / "backup"
    digest.write_text(run("acl", "digest", "rescue", COORD_PASSWORD="way-back").stdout)
    required = ("--set", "auth.required=true", "--set", f"node.http={http}")
    here = {"COORD_HOSTS": node.client}

    def restart(*more):
        node.kill()
        node.start(initial_members([node]), *more)
        node.wait_ready()

    try:
        restart()
        ready(node.client)
        run("user", "add", "root", "--role", "admin", COORD_PASSWORD="forgotten", **here)
        restart(*required, "--set", f"zookeeper.super_digest_file={digest}")
        assert "authentication required" in run("ls", "/", code=exits.REFUSED, **here).stderr
        guess = run("ls", "/", code=exits.REFUSED, COORD_AUTH="digest:root:guess", **here)
        assert "wrong user name or password" in guess.stderr
        rescue = {"COORD_AUTH": "digest:rescue:way-back", **here}
        run("user", "passwd", "root", COORD_PASSWORD="remembered", **rescue)
        token = run("token", "create", "root", **rescue).stdout.strip()
        bearer = {"Authorization": f"Bearer {token}"}
        request = urllib.request.Request(f"http://{http}/v1/backup", headers=bearer)
        with urllib.request.urlopen(request) as reply:  # noqa: S310
            backup.write_bytes(reply.read())
        node.kill()
        for directory in (node.directory, tmp_path / "new"):
            said = run("restore", backup, "--dir", directory, "--replace", code=exits.CONFIG).stderr
            assert all(it in said for it in ("tokens (1)", "--keep-tokens", "--revoke-tokens"))
            assert not (directory / "quarantine").exists()
        run("restore", backup, "--dir", tmp_path / "new", "--keep-tokens")
        for source, code in (
            ([node.directory], 0),
            ([node.directory, "--revoke-tokens"], exits.REFUSED),
            ([backup, "--revoke-tokens"], exits.REFUSED),
            ([backup, "--keep-tokens"], 0),
        ):
            node.kill()
            done = run("restore", *source, "--dir", node.directory, "--replace", "--isolated")
            restart(*required)

            assert ("revoked login tokens: " in done.stdout) == bool(code)
            run("user", "list", code=code, COORD_AUTH=token, **here)
            new = run("token", "create", "root", COORD_AUTH="digest:root:remembered", **here)
            assert "root" in run("user", "list", COORD_AUTH=new.stdout.strip(), **here).stdout
        stored = backup.read_bytes() + node.log().encode()
        assert not any(it.encode() in stored for it in ("forgotten", "remembered", token))
    finally:
        node.kill()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("password", ["secret", "ends in a space ", "a:b#\u2028é"])
def test_password_and_auth_files_yield_the_same_password_in_any_encoding(
    tmp_path, encoding, password
):
    """A byte order mark must be removed, and a trailing space must be kept."""
    plain, auth = tmp_path / "password", tmp_path / "auth"
    plain.write_bytes(f"{password}\r\n".encode(encoding))
    auth.write_bytes(f"digest:ann:{password}\r\n# note\r\n\r\ncoord_1_2 \r\n".encode(encoding))

    assert credentials.new_password("ann", plain) == password
    expected = (("digest", f"ann:{password}"), ("token", "coord_1_2"))
    assert credentials.credentials_of(auth, None, {}) == expected


def test_an_empty_password_and_a_credential_without_a_scheme_are_refused(tmp_path):
    """The error must not quote the credential."""
    file = tmp_path / "file"
    file.write_text("\n")
    result = run("acl", "digest", "ann", "--password-file", file, code=exits.CONFIG)
    assert "is empty" in result.stderr

    with pytest.raises(ConfigError, match="line 1: expected") as caught:
        credentials.credentials_of(None, None, {"COORD_AUTH": "hunter2"})
    assert "hunter2" not in str(caught.value)


def test_the_last_administrator_is_kept_unless_forced(coord_cluster):
    """Removing the last administrator, in any way, would lock the operator out."""
    host = next(iter(coord_cluster.servers.values()))
    ready(host)
    env = {"COORD_HOSTS": host}
    run("role", "add", "ops", "--admin", "/", **env)
    run("user", "add", "ann", "--role", "ops", "--no-password", **env)
    run("user", "add", "no-login", "--role", "ops", "--no-password", **env)
    token = run("token", "create", "ann", **env).stdout.strip().split("_")[1]
    for change in (
        ("user", "delete", "ann"),
        ("user", "update", "ann", "--remove-role", "ops"),
        ("role", "revoke", "ops", "/"),
        ("role", "grant", "ops", "write", "/"),
        ("token", "revoke", token),
    ):
        assert "no administrator" in run(*change, code=exits.REFUSED, **env).stderr
    run("user", "add", "bob", "--role", "admin", "--certificate", "CN=bob", **env)
    run("user", "delete", "ann", **env)
    run("user", "update", "bob", "--no-certificate", code=exits.REFUSED, **env)
    run("user", "delete", "bob", "--force", **env)
    run("role", "revoke", "ops", "/", code=exits.REFUSED, **env)
    run("role", "revoke", "ops", "/", "--force", **env)


def test_a_backup_role_can_take_a_backup_but_not_read_znodes_or_drop_history(
    coord_cluster, tmp_path
):
    hosts = ("--hosts", coord_cluster.hosts)
    ready(coord_cluster.hosts)
    run("role", "add", "backups", "--backup", *hosts)
    run("role", "add", "both", "--backup", "--read", "/", *hosts, code=exits.USAGE)
    run("user", "add", "job", "--no-password", "--role", "backups", *hosts)
    (tmp_path / "token").write_text(run("token", "create", "job", *hosts).stdout)
    job = (*hosts, "--auth-file", tmp_path / "token")

    run("backup", tmp_path / "copy", *job)

    assert (tmp_path / "copy").stat().st_size
    assert "no role" in run("get", "/", *job, code=exits.REFUSED).stderr
    assert (
        "permission denied" in run("drop-history", "--all", "-y", *job, code=exits.REFUSED).stderr
    )


def test_drop_history_purges_an_old_value_and_needs_yes_without_a_terminal(coord_cluster):
    hosts = ("--hosts", coord_cluster.hosts)
    ready(coord_cluster.hosts)
    run("create", "/password", "hunter2", *hosts)
    run("set", "/password", "new", *hosts)
    assert "--yes" in run("drop-history", "--all", *hosts, code=exits.REFUSED).stderr
    assert "hunter2" in run("history", "/password", *hosts).stdout

    assert "is dropped" in run("drop-history", "--all", "--yes", *hosts).stdout

    assert "hunter2" not in run("history", "/password", *hosts).stdout
    assert run("get", "/password", *hosts).stdout.strip() == "new"


@pytest.mark.parametrize(
    ("error", "leader", "retried"),
    [
        (NotReadyError, 2, ["b:1/app"]),
        (AuthFailedError, 2, ["b:1/app"]),
        (NotReadyError, 0, []),
        (OperationTimeoutError, 2, []),
    ],
)
def test_only_a_refused_change_is_retried_on_a_host_that_has_a_leader(
    monkeypatch, error, leader, retried
):
    """Without the retry, commands would fail at random while one host is waiting to be added."""
    client, opened = AsyncMock(), []
    client.admin.add_role.side_effect = [error("failed"), None]
    client.admin.status.return_value = {"applied": 1}
    statuses = [{"node": 1}, {"node": 2, "leader": leader}]
    monkeypatch.setattr(ask, "public_status", AsyncMock(side_effect=statuses))

    def open_client(target):
        opened.append(target.hosts)
        return nullcontext(client)

    result = CliRunner().invoke(root, "role add r --hosts a:1,b:1/app", obj=open_client)

    assert opened == ["a:1,b:1/app", *retried]
    assert (result.exit_code == 0) == bool(retried)


@pytest.mark.integration
def test_a_change_waits_for_a_server_that_is_joining(tmp_path, monkeypatch):
    """A joining server closes the connection, which must not be reported as an unknown outcome."""
    first, joining = ServedNode(1, tmp_path / "1"), ServedNode(2, tmp_path / "2")
    initial, public_status = initial_members([first]), ask.public_status

    async def status_and_start(*arguments):
        status = await public_status(*arguments)
        if first.process is None:
            first.start(initial)
        return status

    try:
        first.start(initial)
        first.wait_ready()
        ready(first.client)
        first.stop()
        joining.start(initial, "--observer")
        monkeypatch.setattr(ask, "public_status", status_and_start)

        run("role", "add", "app", "--hosts", joining.client, "--timeout", "2m")

        assert "app" in run("role", "list", "--hosts", first.client).stdout
    finally:
        first.kill()
        joining.kill()
