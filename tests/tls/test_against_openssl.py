"""A server refuses every certificate that ``openssl verify -crl_check_all`` finds revoked."""

from __future__ import annotations

import asyncio
import random
import shlex
import subprocess
from collections import Counter

import pytest
from cryptography import x509

from coord.app.tls import ServerTls
from tests.support.tls.other_ca import Party, pem
from tests.support.tls.pki import Pki, configured
from tests.support.tls.serving import connect, is_served, listening

pytestmark = pytest.mark.needs("openssl")


def openssl(directory, command):
    """All that the command prints."""
    arguments = ["openssl", *shlex.split(command)]
    done = subprocess.run(arguments, cwd=directory, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


class Hierarchy:
    """Random CAs. Some share a name, and some have certificates from several issuers."""

    def __init__(self, rng):
        self.rng = rng
        self.cas, self.roots, self.certificates = [], [], []
        self.issuer, self.subject = {}, {}
        has_key_ids = rng.random() < 0.8
        for _ in range(rng.randint(2, 6)):
            ca = Party(f"CA {rng.randint(1, 6)}", has_key_ids=has_key_ids)
            issuers = rng.sample(self.cas[-3:], min(len(self.cas), rng.choice([0, 1, 1, 1, 2])))
            if not issuers or rng.random() < 0.15:
                self.roots.append(self._certify(ca, ca))
            for issuer in issuers:
                self._certify(issuer, ca)
            self.cas.append(ca)

    def _certify(self, issuer, ca):
        made = issuer.certify(ca)
        self.certificates.append(made)
        self.issuer[made], self.subject[made] = issuer, ca
        return made

    def some(self, items, share):
        return [each for each in self.rng.sample(items, len(items)) if self.rng.random() < share]

    def path(self, ca):
        """The certificates from ``ca`` up to a root, without that root."""
        chosen = self.rng.choice([it for it in self.certificates if self.subject[it] is ca])
        return [] if chosen in self.roots else [chosen, *self.path(self.issuer[chosen])]

    def above(self, certificate):
        """The certificate, and all that are on some path from it by name."""
        found = [certificate]
        for child in found:
            found += [
                it for it in self.certificates if it.subject == child.issuer and it not in found
            ]
        return found

    def lists(self, revoked):
        """Each CA's list, sometimes with its name in another spelling or with an older list."""
        found = []
        for ca in self.cas:
            serials = [it.serial_number for it in revoked if self.issuer[it] is ca]
            spelled = ca.name.rfc4514_string().replace("CA ", self.rng.choice(["CA ", "ca  "]))
            found.append(ca.crl(*serials, name=x509.Name.from_rfc4514_string(spelled)))
            found += self.some([ca.crl(*serials[1:], age_days=2)], 0.2)
        return self.some(found, 1)


async def compare(pki, seed):
    """Try a client of each CA in one hierarchy; returns OpenSSL's verdicts."""
    rng = random.Random(seed)
    world, cert_dir, clients = Hierarchy(rng), pki.server(), {}
    for number, ca in enumerate(world.cas):
        directory = pki.directory / f"client-{number}"
        made = ca.client(directory, pki, sends=world.some(world.path(ca), 0.9))
        clients[directory], world.issuer[made] = made, ca
    revoked = world.some(world.certificates, 0.2) + world.some([*clients.values()], 0.25)
    trusted = world.some(world.roots, 0.9) + world.some(world.certificates, rng.random())
    (cert_dir / "ca.crt").write_bytes(pem(pki.ca.certificate, *dict.fromkeys(trusted)))
    file = rng.choice(["ca.crl"] * 5 + ["ca.crt"])
    with (cert_dir / file).open("ab") as stream:
        stream.write(pem(*world.lists(revoked)))

    verdicts = []
    async with listening(ServerTls(configured(cert_dir)), "client") as port:
        for directory, certificate in clients.items():
            command = (
                f"verify -crl_check_all -no-CApath -no-CAstore -CAfile {cert_dir / 'ca.crt'}"
                f" {f'-CRLfile {cert_dir / file}' * (file == 'ca.crl')}"
                f" {rng.choice(['', '', '-partial_chain'])} -untrusted tls.crt tls.crt"
            )
            said = await asyncio.to_thread(openssl, directory, command)
            is_admitted = await is_served(await connect(port, directory))
            if "certificate revoked" in said:
                assert not is_admitted, (seed, directory.name, said)
                verdicts.append("revoked")
            # OpenSSL judges one path, whereas the server may also refuse because of another.
            elif "tls.crt: OK" in said and not {*world.above(certificate)} & {*revoked}:
                assert is_admitted, (seed, directory.name)
                verdicts.append("good")
    return verdicts


@pytest.mark.parametrize(
    "seeds",
    [range(20), pytest.param(range(20, 200), marks=pytest.mark.exhaustive)],
    ids=["few", "many"],
)
async def test_revocation_agrees_with_openssl_for_random_ca_hierarchies(tmp_path, seeds):
    """This includes CRLs that are stored in ca.crt, or that spell their issuer differently."""
    verdicts = Counter()
    for seed in seeds:
        verdicts.update(await compare(Pki(tmp_path / str(seed)), seed))
    assert min(verdicts["revoked"], verdicts["good"]) > len(seeds) / 2


@pytest.mark.parametrize(
    ("key", "signing", "form"),
    [
        ("rsa:2048", "-md sha256", "PEM"),
        ("rsa:2048", "-md sha256 -sigopt rsa_padding_mode:pss -crlexts v2", "DER"),
        ("ec -pkeyopt ec_paramgen_curve:P-384", "-md sha384 -crlexts v2", "PEM"),
        ("ec -pkeyopt ec_paramgen_curve:P-256", "-md sha1", "PEM"),
        ("ed25519", "-md default", "DER"),
    ],
)
async def test_a_crl_made_by_openssl_ca_is_enforced(pki, key, signing, form):
    """By default, such a CRL has version 1 and no key identifier."""
    (pki.directory / "index").touch()
    (pki.directory / "ca.cnf").write_text(
        "[ca]\ndefault_ca=it\n[it]\ndatabase=index\ncertificate=ca.crt\nprivate_key=ca.key\n"
        "[v2]\nauthorityKeyIdentifier=keyid\n"
    )
    cert_dir, eve, bob = pki.server(), pki.client("eve"), pki.client("bob")
    for command in (
        f"req -x509 -newkey {key} -noenc -subj /CN=ca -keyout ca.key -out ca.crt",
        *(
            f"req -x509 -CA ca.crt -CAkey ca.key -key {it}/tls.key -subj /CN={it} -out {it}/tls.crt"
            for it in ("eve", "bob")
        ),
        f"ca -config ca.cnf {signing} -revoke eve/tls.crt",
        f"ca -config ca.cnf {signing} -gencrl -crldays 7 -out list.pem",
        f"crl -in list.pem -outform {form} -out {cert_dir / 'ca.crl'}",
    ):
        await asyncio.to_thread(openssl, pki.directory, command)
    (cert_dir / "ca.crt").write_bytes(
        pki.ca.certificate_pem() + (pki.directory / "ca.crt").read_bytes()
    )

    tls = ServerTls(configured(cert_dir))
    async with listening(tls, "client") as port:
        assert [await is_served(await connect(port, it)) for it in (eve, bob)] == [False, True]
    assert tls.status()["revocation_warnings"] == []


async def test_a_sha1_crl_with_a_key_identifier_applies_to_a_ca_without_one(pki):
    """OpenSSL compares key identifiers only if the list and its CA both have one."""
    (pki.directory / "index").touch()
    (pki.directory / "ca.cnf").write_text(
        "[ca]\ndefault_ca=it\n[it]\ndatabase=index\ncertificate=ca.crt\nprivate_key=ca.key\n"
        "default_md=sha1\n[v2]\nauthorityKeyIdentifier=keyid\n"
    )
    cert_dir, eve = pki.server(), pki.client("eve")
    for command in (
        "req -x509 -newkey rsa:2048 -noenc -subj /CN=ca -keyout ca.key -out ca.crt",
        (
            "req -x509 -key ca.key -subj /CN=ca -out bare.crt"
            " -addext subjectKeyIdentifier=none -addext authorityKeyIdentifier=none"
        ),
        "req -x509 -CA ca.crt -CAkey ca.key -key eve/tls.key -subj /CN=eve -out eve/tls.crt",
        "ca -config ca.cnf -revoke eve/tls.crt",
        f"ca -config ca.cnf -gencrl -crldays 7 -crlexts v2 -out {cert_dir / 'ca.crl'}",
        f"verify -crl_check -CAfile bare.crt -CRLfile {cert_dir / 'ca.crl'} eve/tls.crt",
    ):
        said = await asyncio.to_thread(openssl, pki.directory, command)
    assert "certificate revoked" in said
    (cert_dir / "ca.crt").write_bytes(
        pki.ca.certificate_pem() + (pki.directory / "bare.crt").read_bytes()
    )

    tls = ServerTls(configured(cert_dir))
    async with listening(tls, "client") as port:
        assert not await is_served(await connect(port, eve))
    assert tls.status()["failures"]["client"] == {"revoked": 1}
