"""``coord certs``."""

from __future__ import annotations

import json
import time

import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives.serialization import pkcs12

from coord.app.tls import ServerTls
from coord.cli.root import root
from coord.tls.authority import Identity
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
def test_init_replaces_only_what_needs_it(certs, tmp_path, monkeypatch):
    """Other hosts, a damaged key or old age cause a new certificate; the CA always stays."""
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
    """The message says what is expected."""
    assert said in certs(*arguments, code=code)
    assert not list(tmp_path.iterdir())


def test_a_ca_without_its_key_is_never_replaced(certs, tmp_path):
    """The key may just be kept elsewhere."""
    certs("init")
    before = (tmp_path / "ca.crt").read_bytes()
    (tmp_path / "ca.key").unlink()
    assert "ca.key" in certs("init", code=78)
    assert (tmp_path / "ca.crt").read_bytes() == before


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
    """They are still valid. A name that begins alike is not affected."""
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


def test_a_ca_with_a_new_key_keeps_the_list_of_its_old_key(certs, tmp_path):
    """Every command stopped at that list, because the name was the same."""
    old, new = Party("ca"), Party("ca")
    earlier = pem(old.crl(5))
    (tmp_path / "ca.crt").write_bytes(pem(old.certify(old), ca := new.certify(new)))
    (tmp_path / "ca.key").write_bytes(Identity(ca, new.key).key_pem())
    (tmp_path / "ca.crl").write_bytes(earlier)
    certs("init", "--client", "al")
    certs("revoke", "--client", "al")

    assert revoked(tmp_path) == {serial(tmp_path / "al")}
    assert (tmp_path / "ca.crl").read_bytes().endswith(earlier)


def test_a_faulty_revocation_changes_nothing(certs, tmp_path):
    """Also if the other arguments are right."""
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
