"""``coord certs replace-ca``, alone and mixed with renewals and revocations."""

from __future__ import annotations

import itertools
import json
import random
import re
import shutil
import time

import pytest
from click.testing import CliRunner
from cryptography import x509

from coord.app.tls import ServerTls
from coord.cli.root import root
from coord.cli.security import authority
from coord.cli.security.replacement import STEPS
from coord.tls.authority import Identity
from coord.tls.certificates import load_certificates
from tests.support.sampling import sampled
from tests.support.tls.other_ca import Party, pem
from tests.support.tls.pki import configured
from tests.support.tls.serving import connect, is_served, listening


class Operator:
    """Has a CA with one server and three clients."""

    def __init__(self, place):
        self.place, self.certs = place, place / "certs"
        clients = [f"--client={name}" for name in ("alice", "bob", "eve")]
        self.run("init", "--server", "1=a.example", *clients)

    def run(self, *words, code=0):
        """The result for each subject, or the error."""
        result = CliRunner().invoke(root, ["certs", *words, "--dir", str(self.certs), "--json"])
        assert result.exit_code == code, result.output
        if code:
            return result.output
        return {
            row["subject"]: row["result"] for row in map(json.loads, result.stdout.splitlines())
        }

    def install(self, name, target=None):
        """Copy a certificate directory to its host. Like scp, this removes no file."""
        return shutil.copytree(self.certs / name, self.place / (target or name), dirs_exist_ok=True)

    def files(self):
        return {file: file.read_bytes() for file in self.certs.rglob("*") if file.is_file()}

    def cas(self, name=""):
        return x509.load_pem_x509_certificates((self.certs / name / "ca.crt").read_bytes())


@pytest.fixture
def operator(tmp_path):
    """Before any replacement."""
    return Operator(tmp_path)


@pytest.fixture
def no_browser_files(monkeypatch):
    """Leaves tls.p12 empty. Encrypting it takes most of the time of issuing a certificate."""
    monkeypatch.setattr(Identity, "pkcs12", lambda *_: b"")


async def admits(tls, directory):
    async with listening(tls, "client") as port:
        return await is_served(await connect(port, directory))


@pytest.mark.slow
@pytest.mark.usefixtures("no_browser_files")
@pytest.mark.parametrize("seed", sampled(range(6), [0]))
async def test_ca_replacement_renewal_and_revocation_work_in_any_order(operator, seed):
    """A client that is not revoked can connect, whichever end gets its new files first."""
    rng, good, stolen = random.Random(seed), {"alice", "bob", "eve"}, []
    server = operator.install("server-1")
    tls = ServerTls(configured(server))
    for name in good:
        operator.install(name)
    steps = iter(STEPS * 3)
    actions = ["step"] * 9 + ["renew", "revoke", "restore"] * 3
    for action in rng.sample(actions, len(actions)):
        name = rng.choice(sorted(good))
        if action == "step":
            operator.run("replace-ca", next(steps))
        elif action == "renew":
            operator.run("issue", "--server", "1", "--client", name)
        elif action == "revoke":
            stolen.append(operator.install(name, f"stolen-{len(stolen)}"))
            operator.run("revoke", "--client", name)
            if name == "eve":
                good.remove(name)
            else:
                operator.run("issue", "--client", name)
        elif tls.status()["revoked"]:
            shutil.copy(server / "revoked.pem", operator.certs / "ca.crl")
        for holder in rng.sample(["server-1", *sorted(good)], len(good) + 1):
            operator.install(holder)
            await tls.reload()
            if action != "revoke":
                assert all([await admits(tls, operator.place / each) for each in good])
        for directory in stolen + [operator.install("eve")] * ("eve" not in good):
            shutil.copy(server / "ca.crt", directory)
            assert not await admits(tls, directory)
        for status in tls.status(), ServerTls(configured(server)).status():
            assert (status["reload_error"], status["revocation_warnings"]) == ("", [])
    assert len(operator.cas("alice")) == 1
    assert "a.example" in tls.http_names


@pytest.mark.slow
async def test_after_the_replacement_certificates_of_the_old_ca_are_refused(operator):
    """The old CA's key is deleted too. A CA that the operator added stays."""
    old, key = operator.install("alice"), (operator.certs / "ca.key").read_bytes()
    other = Party("other")
    (operator.certs / "ca.crt").write_bytes(pem(*operator.cas(), added := other.certify(other)))
    for step in STEPS:
        operator.run("replace-ca", step)
    shutil.copy(operator.certs / "ca.crt", old)

    assert not await admits(ServerTls(configured(operator.install("server-1"))), old)
    assert not any(key.splitlines()[2] in data for data in operator.files().values())
    assert operator.cas("bob")[1:] == [added]


@pytest.mark.slow
def test_a_repeated_or_out_of_order_step_changes_nothing(operator):
    """The refusal names the step that is due."""
    for step, due in zip(STEPS, (*STEPS[1:], "start"), strict=True):
        operator.run("replace-ca", step)
        before = operator.files()
        for other in set(STEPS) - {due}:
            if other == step != "finish":
                assert set(operator.run("replace-ca", other).values()) == {"kept"}
            else:
                assert f"replace-ca {due}`" in operator.run("replace-ca", other, code=78)
            assert operator.files() == before


@pytest.mark.slow
@pytest.mark.usefixtures("no_browser_files")
@pytest.mark.parametrize("step", STEPS)
async def test_a_step_can_be_interrupted_at_any_file(operator, monkeypatch, step):
    """Afterwards other commands are refused, and repeating the step completes it."""
    write = authority.replace_file
    operator.run("revoke", "--client", "eve")
    for earlier in STEPS[: STEPS.index(step)]:
        operator.run("replace-ca", earlier)
    prepared = operator.certs
    for limit in itertools.count(1):
        operator.certs = shutil.copytree(prepared, operator.place / str(limit))
        budget = iter(range(limit))

        def failing(*arguments, budget=budget, **options):
            if next(budget, None) is None:
                raise OSError(28, "No space left on device")
            write(*arguments, **options)

        with monkeypatch.context() as patch:
            patch.setattr(authority, "replace_file", failing)
            words = ["certs", "replace-ca", step, "--dir", str(operator.certs)]
            if not CliRunner().invoke(root, words).exit_code:
                break
        for words in ("issue", "--client=bob"), ("replace-ca", STEPS[STEPS.index(step) - 2]):
            assert f"{step}` was interrupted" in operator.run(*words, code=78)
        for later in STEPS[STEPS.index(step) :]:
            assert operator.run("replace-ca", later)["CN=eve"] in {"revoked", "skipped"}
        tls = ServerTls(configured(operator.certs / "server-1"))
        assert all([await admits(tls, operator.certs / name) for name in ("alice", "bob")])
        assert operator.cas("alice") == operator.cas("server-1") == operator.cas()[:1]
    assert limit > 5


@pytest.mark.slow
def test_an_expired_ca_can_be_replaced(operator, monkeypatch):
    """Issuing a certificate fails with an expired CA, and the error suggests replace-ca."""
    later_s = time.time() + 4_000 * 86_400
    monkeypatch.setattr(time, "time", lambda: later_s)
    assert "replace-ca" in operator.run("issue", "--client", "bob", code=78)
    operator.run("replace-ca", "start")
    assert operator.run("replace-ca", "switch")["CN=bob"] == "renewed"
    assert operator.run("revoke", "--client", "eve") == {"CN=eve": "revoked"}
    assert operator.run("replace-ca", "finish")["CN=eve"] == "revoked"


@pytest.mark.slow
def test_a_lost_crl_or_a_damaged_state_file_stops_the_replacement(operator):
    """Without the CRL, revoked clients would get valid certificates again."""
    operator.run("revoke", "--client", "eve")
    operator.run("replace-ca", "start")
    (operator.certs / "ca.crl").unlink()
    assert re.search(r"server-1[/\\]+ca\.crl", operator.run("replace-ca", "switch", code=78))
    (operator.certs / ".replacement").write_text("[]")
    assert "is damaged" in operator.run("replace-ca", "switch", code=78)


@pytest.mark.slow
@pytest.mark.parametrize(("options", "days"), [((), [7, 1_000, 730]), (["--days=9"], [9, 9, 9])])
def test_reissued_certificates_keep_their_lifetime_unless_days_is_given(operator, options, days):
    """A certificate that was cut short by the CA's expiry gets the default lifetime."""
    lifetimes = {"alice": 7, "bob": 1_000, "eve": 36_500}
    for name, each in lifetimes.items():
        operator.run("issue", f"--client={name}", f"--days={each}")
    operator.run("replace-ca", "start")
    operator.run("replace-ca", "switch", *options)
    found = [load_certificates(operator.certs / name / "tls.crt")[0] for name in lifetimes]
    assert [(it.not_valid_after_utc - it.not_valid_before_utc).days for it in found] == days


def test_replace_ca_refuses_a_ca_that_coord_certs_did_not_create(operator):
    """The replacement would destroy the key of an organisation's CA."""
    root = Party("root")
    ca = Identity(root.certify(root), root.key)
    (operator.certs / "ca.crt").write_bytes(ca.certificate_pem())
    (operator.certs / "ca.key").write_bytes(ca.key_pem())
    before = operator.files()
    assert "not created by `coord certs`" in operator.run("replace-ca", "start", code=78)
    assert operator.files() == before
