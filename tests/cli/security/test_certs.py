"""``coord certs``."""

from __future__ import annotations

import itertools
import json
import shutil
import time

import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives.serialization import pkcs12

from coord.app.tls import ServerTls
from coord.cli.root import root
from coord.model.errors import ConfigError
from coord.tls.authority import Identity
from tests.support.file_errors import failing_once
from tests.support.tls.other_ca import Party, pem
from tests.support.tls.pki import Pki, configured


@pytest.fixture
def certs(tmp_path):
    """Runs `coord certs`; returns its rows by subject, or the error."""

    def run(*arguments, code=0):
        result = CliRunner().invoke(root, ["certs", *arguments, "--dir", str(tmp_path), "--json"])
        assert result.exit_code == code, result.output
        if code:
            return result.output
        return {row["subject"]: row for row in map(json.loads, result.stdout.splitlines())}

    return run


def results(rows):
    """What happened to each certificate."""
    return [row["result"] for row in rows.values()]


def test_init_makes_all_that_servers_and_clients_need(certs, tmp_path):
    """Private files are readable by their owner only."""
    rows = certs("init", "--server", "1=A.example,10.0.0.1,bücher.example", "--client", "alice")

    hosts = ["a.example", "10.0.0.1", "xn--bcher-kva.example", "localhost", "127.0.0.1", "::1"]
    assert rows["CN=server-1"]["hosts"] == hosts
    assert ServerTls(configured(tmp_path / "server-1")).status()["subject"] == "CN=server-1"
    password = (tmp_path / "alice" / "tls.p12.password").read_bytes().strip()
    assert pkcs12.load_pkcs12((tmp_path / "alice" / "tls.p12").read_bytes(), password).key
    files = [file for file in tmp_path.rglob("*.*") if file.suffix != ".crt"]
    assert {file.stat().st_mode & 0o777 for file in files} == {0o600}


@pytest.mark.slow
def test_init_renews_a_certificate_only_for_new_hosts_a_damaged_key_or_its_age(
    certs, tmp_path, monkeypatch
):
    """The CA is always kept."""
    wanted = ["init", "--server", "1=a", "--server", "2=b", "--client", "alice"]
    assert results(certs(*wanted)) == ["created"] * 4
    assert results(certs(*wanted)) == ["kept"] * 4
    wanted[2] = "1=other"
    (tmp_path / "alice" / "tls.key").write_text("")
    assert results(certs(*wanted)) == ["kept", "renewed", "kept", "renewed"]
    later_s = time.time() + 500 * 86_400
    monkeypatch.setattr(time, "time", lambda: later_s)
    assert results(certs(*wanted)) == ["kept", "renewed", "renewed", "renewed"]


def test_renewal_keeps_the_hosts(certs):
    """An operator need not remember them."""
    certs("init", "--server", "1=a.example")
    assert certs("issue", "--server", "1")["CN=server-1"]["hosts"][0] == "a.example"


def test_servers_can_share_a_certificate(certs, tmp_path):
    """The pods of a StatefulSet mount one Secret."""
    certs("init", "--server", "1,2,3=coord")
    assert ServerTls(configured(tmp_path / "servers", 3)).status()["subject"] == "CN=servers"


@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        (["init", "--server", "a.example"], 2, "expected ID=HOST"),
        (["init", "--server", "1=a.example:2181"], 2, "omit the port"),
        (["init", "--server", "1=a", "--server", "1=b"], 2, "given twice"),
        (["init", "--client", "../alice"], 2, "letters, digits"),
        (["init", "--client", "server-1"], 2, "reserved"),
        (["issue"], 2, "at least one"),
        (["issue", "--client", "alice"], 78, "has no CA"),
    ],
)
def test_bad_input_writes_nothing(certs, tmp_path, arguments, code, said):
    assert said in certs(*arguments, code=code)
    assert not list(tmp_path.iterdir())


def test_a_ca_without_its_key_is_never_replaced(certs, tmp_path):
    """The key may just be kept elsewhere."""
    certs("init")
    before = (tmp_path / "ca.crt").read_bytes()
    (tmp_path / "ca.key").unlink()
    assert "ca.key" in certs("init", code=78)
    assert (tmp_path / "ca.crt").read_bytes() == before


def test_the_error_for_a_ca_key_in_utf16_names_the_encoding(certs, tmp_path):
    certs("init")
    key = tmp_path / "ca.key"
    key.write_bytes(key.read_text().encode("utf-16"))
    assert "ca.key is encoded as UTF-16" in certs("issue", "--client", "alice", code=78)


def revoked(cert_dir):
    """The serial numbers in a directory's list."""
    return {
        entry.serial_number for entry in x509.load_pem_x509_crl((cert_dir / "ca.crl").read_bytes())
    }


def serial(cert_dir):
    """The serial number of a directory's certificate."""
    return x509.load_pem_x509_certificate((cert_dir / "tls.crt").read_bytes()).serial_number


@pytest.mark.slow
def test_revoking_a_name_covers_its_replaced_certificates(certs, tmp_path):
    """Replaced certificates are still valid. A name with the same prefix is not affected."""
    certs("init", "--server", "1", "--client", "al", "--client", "al.ice")
    first = serial(tmp_path / "al")
    certs("issue", "--client", "al", "--client", "al.ice")
    second = serial(tmp_path / "al")

    certs("revoke", "--client", "al", "--replaced")
    assert revoked(tmp_path) == {first}
    assert results(certs("revoke", "--client", "al")) == ["revoked"]
    assert revoked(tmp_path) == {first, second}
    assert ServerTls(configured(tmp_path / "server-1")).status()["revoked"] == 2

    rows = certs("init", "--server", "2", "--client", "al", "--client", "al.ice")
    assert results(rows) == ["kept", "created", "renewed", "kept"]
    assert revoked(tmp_path / "server-2") == {first, second}


def test_a_ca_with_a_new_key_keeps_the_crl_of_its_old_key(certs, tmp_path):
    """The old CRL has the same issuer name, which must not make the commands fail."""
    old, new = Party("ca"), Party("ca")
    earlier = pem(old.crl(5))
    (tmp_path / "ca.crt").write_bytes(pem(old.certify(old), ca := new.certify(new)))
    (tmp_path / "ca.key").write_bytes(Identity(ca, new.key).key_pem())
    (tmp_path / "ca.crl").write_bytes(earlier)
    certs("init", "--client", "al")
    certs("revoke", "--client", "al")

    assert revoked(tmp_path) == {serial(tmp_path / "al")}
    assert (tmp_path / "ca.crl").read_bytes().endswith(earlier)


def test_revoke_changes_nothing_if_any_of_its_arguments_is_invalid(certs, tmp_path):
    certs("init", "--client", "al")
    foreign = Pki(tmp_path / "other").client() / "tls.crt"
    for arguments, error in (
        (("--client", "bob"), "no certificate of bob"),
        (("--replaced",), "no replaced certificate of al"),
        (("--cert", str(foreign)), "was not issued by"),
        (("--cert", str(tmp_path / "ca.crt")), "is the CA itself"),
    ):
        assert error in certs("revoke", "--client", "al", *arguments, code=78)
    assert not (tmp_path / "ca.crl").exists()


def after_each_failure(directory, name, *arguments):
    """For each access to the file ``name``, run a command on a copy of ``directory`` while that
    access fails. Repeat the command if it reports the failure, and yield the copy."""
    for number in itertools.count():
        copy = shutil.copytree(directory, directory.with_name(f"{directory.name}-{number}"))
        command = ["certs", *arguments, "--dir", str(copy)]
        with failing_once(copy / name, after=number) as raised:
            result = CliRunner().invoke(root, command)
        if not raised:
            assert number, "the command never used the file"
            return
        if result.exit_code:
            assert "Input/output error" in result.output
            assert CliRunner().invoke(root, command).exit_code == 0
        yield copy


def test_init_can_be_repeated_after_a_file_error(tmp_path):
    for copy in after_each_failure(tmp_path, "ca.crt", "init", "--client", "alice"):
        assert (copy / "alice/ca.crt").read_bytes() == (copy / "ca.crt").read_bytes()


def test_init_keeps_a_key_that_it_fails_to_read(certs, tmp_path):
    certs("init", "--client", "alice")
    for copy in after_each_failure(tmp_path, "alice/tls.key", "init", "--client", "alice"):
        assert (copy / "alice/tls.key").read_bytes() == (tmp_path / "alice/tls.key").read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["ca.crl", ".replaced", "bob/tls.crt", "server-1/tls.crt"])
def test_a_file_error_loses_no_revocation(certs, tmp_path, name):
    certs("init", "--server", "1=a", "--client", "alice", "--client", "bob")
    certs("issue", "--client", "bob")
    certs("revoke", "--client", "alice")
    for copy in after_each_failure(tmp_path, name, "revoke", "--client", "bob"):
        assert len(x509.load_pem_x509_crl((copy / "server-1/ca.crl").read_bytes())) == 3


@pytest.mark.slow
def test_replace_ca_switch_renews_a_certificate_despite_a_file_error(certs, tmp_path):
    certs("init", "--client", "alice")
    certs("replace-ca", "start")
    for copy in after_each_failure(tmp_path, "alice/tls.crt", "replace-ca", "switch"):
        assert (copy / "alice/tls.crt").read_bytes() != (tmp_path / "alice/tls.crt").read_bytes()


def test_replace_ca_skips_and_reports_a_directory_with_a_damaged_certificate(certs, tmp_path):
    certs("init", "--client", "alice")
    (tmp_path / "alice/tls.crt").write_text("damaged")
    result = CliRunner().invoke(root, ["certs", "replace-ca", "start", "--dir", str(tmp_path)])
    assert result.exit_code == 0
    assert f"skipped {tmp_path / 'alice'}" in result.stderr


def test_a_server_does_not_start_after_an_io_error_on_a_revocation_file(certs, tmp_path):
    certs("init", "--server", "1=a")
    config = configured(tmp_path / "server-1")
    for file in (tmp_path / "server-1/ca.crl", config.node.dir / "revoked.pem"):
        with failing_once(file), pytest.raises(ConfigError, match="Input/output error"):
            ServerTls(config)


def test_an_unreadable_certificate_does_not_leave_replace_ca_half_started(certs, tmp_path):
    certs("init", "--client", "alice", "--client", "bob")
    with failing_once(tmp_path / "alice/tls.crt"):
        certs("replace-ca", "start", code=78)
    certs("revoke", "--client", "bob")


def test_revoke_is_refused_until_a_lost_crl_is_restored_from_a_servers_copy(certs, tmp_path):
    """Otherwise it would overwrite the last copies of the CRL."""
    certs("init", "--server", "1=a", "--client", "alice", "--client", "bob")
    certs("revoke", "--client", "alice")
    (tmp_path / "ca.crl").unlink()
    assert "restore it" in certs("revoke", "--client", "bob", code=78)
    shutil.copy(tmp_path / "server-1/ca.crl", tmp_path)
    certs("revoke", "--client", "bob")
    assert len(x509.load_pem_x509_crl((tmp_path / "server-1/ca.crl").read_bytes())) == 2


def test_no_server_certificate_is_issued_while_the_crl_of_its_ca_is_lost(certs, tmp_path):
    """The new server would get no CRL, and would accept revoked certificates."""
    certs("init", "--server", "1=a", "--client", "alice")
    certs("revoke", "--client", "alice")
    (tmp_path / "ca.crl").unlink()
    assert "restore it" in certs("issue", "--server", "2=b", code=78)
    assert not (tmp_path / "server-2").exists()
    for name in ("ca.crt", "ca.key"):
        (tmp_path / name).unlink()
    certs("init", "--server", "2=b")


def test_revoke_changes_nothing_if_a_server_directory_is_unreadable(certs, tmp_path):
    certs("init", "--server", "1=a", "--client", "alice")
    with failing_once(tmp_path / "server-1/tls.crt"):
        certs("revoke", "--client", "alice", code=78)
    assert not (tmp_path / "ca.crl").exists()
