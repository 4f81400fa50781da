"""Removing a CA from a running server's ca.crt, and using its old directory by mistake."""

from __future__ import annotations

import asyncio
import ssl
import time
from types import SimpleNamespace

import pytest

from coord.app.tls import ServerTls
from coord.cli.cluster import tls_report
from coord.cli.common.ask import Answer
from coord.health.diagnosis import diagnose
from coord.health.status_views import NodeView
from coord.tls import authority
from coord_client._network.tls import tls_context
from tests.support.tls.other_ca import Party, pem
from tests.support.tls.pki import DAY, Pki, configured, crl
from tests.support.tls.serving import HOST, Echo, connect, is_served, listening


@pytest.fixture
def old(pki):
    """A CA that is older than that of ``pki``."""
    made = Pki(pki.directory / "old")
    made.ca = authority.create_ca(made.now - 200 * DAY, 1_000 * DAY)
    return made


def trusting(directory, *cas):
    (directory / "ca.crt").write_bytes(pem(*cas))
    return directory


async def settle(tls):
    await tls.reload()
    await tls.reload()


async def established(port, directory):
    reader, writer = await connect(port, directory)
    writer.write(b"x")
    assert await reader.read(1) == b"x"
    return reader, writer


def views(*servers):
    return [NodeView("", id=n, tls=tls.status()) for n, tls in enumerate(servers, 1)]


@pytest.mark.slow
@pytest.mark.parametrize("listener", ["client", "http", "peer"])
async def test_removing_a_ca_closes_the_connections_that_use_its_certificates(
    pki, old, listener, caplog
):
    """Replacing the CA is the remedy for a stolen key, so open connections must not keep
    writing.
    """
    own = trusting(pki.server(1), old.ca.certificate, pki.ca.certificate)
    holders = pki.server(2, signer=old), pki.server(3)
    tls = ServerTls(configured(own))
    async with listening(tls, listener) as port:
        connections = [await established(port, each) for each in holders]
        trusting(own, pki.ca.certificate)
        await settle(tls)
        connections += [await connect(port, each) for each in holders]
        assert [await is_served(each) for each in connections] == [False, True, False, True]
    (record,) = [it for it in caplog.records if "CA is no longer trusted" in it.message]
    assert (record.subject, record.ca) == (
        "CN=server-2",
        old.ca.certificate.subject.rfc4514_string(),
    )


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["damaged key", "renewals", "other CAs"])
async def test_connections_of_a_removed_ca_are_closed_even_if_the_files_change_again(
    pki, old, trouble
):
    """Closing them must not wait for a reload that finds the files valid and unchanged."""
    own = trusting(pki.server(), old.ca.certificate, pki.ca.certificate)
    tls = ServerTls(configured(own))
    async with listening(tls, "client") as port:
        holders = pki.client("eve", signer=old), pki.client()
        connections = [await established(port, each) for each in holders]
        trusting(own, pki.ca.certificate)
        await tls.reload()
        if trouble == "damaged key":
            (own / "tls.key").write_text("")
        elif trouble == "renewals":
            pki.server()
        else:
            trusting(own, pki.ca.certificate, Pki(own).ca.certificate)
        await tls.reload()
        assert [await is_served(each) for each in connections] == [False, True]


async def test_removing_a_ca_closes_outgoing_peer_links_too(pki, old):
    own = trusting(pki.server(1), old.ca.certificate, pki.ca.certificate)
    other = trusting(pki.server(2, signer=old), old.ca.certificate, pki.ca.certificate)
    tls, reader = ServerTls(configured(own)), asyncio.StreamReader()
    async with listening(ServerTls(configured(other, 2)), "peer") as port:
        await tls.peers().connect(asyncio.StreamReaderProtocol(reader), HOST, port, 2)
        trusting(own, pki.ca.certificate)
        await settle(tls)
        assert await reader.read() == b""
        with pytest.raises(ConnectionError, match="unknown CA"):
            await tls.peers().connect(Echo(), HOST, port, 2)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["resumed session", "slow handshake"])
async def test_a_handshake_from_before_the_ca_was_removed_does_not_admit_a_client(pki, old, way):
    own = trusting(pki.server(), old.ca.certificate, pki.ca.certificate)
    tls, context = ServerTls(configured(own)), tls_context(pki.client(signer=old))
    context.maximum_version = ssl.TLSVersion.TLSv1_2

    async def remove_ca():
        trusting(own, pki.ca.certificate)
        await settle(tls)

    async def echoes(session=None, meanwhile=None):
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        end = context.wrap_bio(incoming, outgoing, server_hostname=HOST, session=session)
        reader, writer = await asyncio.open_connection(HOST, port)
        try:
            for action in end.do_handshake, lambda: end.write(b"x"), end.read:
                while True:
                    try:
                        result = action()
                        break
                    except ssl.SSLWantReadError:
                        writer.write(outgoing.read())
                        incoming.write(data) if (
                            data := await reader.read(9_999)
                        ) else incoming.write_eof()
                        meanwhile = meanwhile and await meanwhile()
        except ssl.SSLError:
            return None
        finally:
            writer.transport.abort()
        # Python 3.11.2 reports the end of the stream as an empty read, and later versions raise.
        return end.session if result == b"x" else None

    async with listening(tls, "client") as port:
        assert (session := await echoes())
        if way == "resumed session":
            await remove_ca()
            assert not await echoes(session)
        else:
            assert not await echoes(meanwhile=remove_ca)


@pytest.mark.slow
@pytest.mark.parametrize("rest", ["nothing", "one CA", "one and a half"])
async def test_a_half_written_ca_file_closes_no_connection(pki, old, rest):
    cas = pki.ca.certificate, old.ca.certificate
    own = trusting(pki.server(), *cas)
    tls = ServerTls(configured(own))
    async with listening(tls, "client") as port:
        connection = await established(port, pki.client(signer=old))
        size = {"nothing": 0, "one CA": len(pem(cas[0])), "one and a half": -100}[rest]
        (own / "ca.crt").write_bytes(pem(*cas)[:size])
        await tls.reload()
        trusting(own, *cas)
        await settle(tls)
        assert await is_served(connection)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "stays"),
    [
        ("root", "reissued root", True),
        ("middle", "reissued middle", True),
        ("middle", "root", True),
        ("root", "middle", True),
        ("root", "rekeyed root", False),
        ("middle", "sibling", False),
    ],
)
async def test_a_connection_stays_while_its_chain_is_trusted(pki, before, after, stays):
    root, middle, rekeyed = Party("root"), Party("middle"), Party("root")
    cas = {
        "root": root.certify(root),
        "reissued root": root.certify(root),
        "rekeyed root": rekeyed.certify(rekeyed),
        "middle": root.certify(middle),
        "reissued middle": root.certify(middle),
        "sibling": root.certify(Party("sibling")),
    }
    middle.client(pki.directory / "alice", pki, sends=[cas["middle"]])
    own = trusting(pki.server(), pki.ca.certificate, cas[before])
    tls = ServerTls(configured(own))
    async with listening(tls, "client") as port:
        connection = await established(port, pki.directory / "alice")
        trusting(own, pki.ca.certificate, cas[after])
        await settle(tls)
        assert await is_served(connection) == stays


async def test_status_shows_who_uses_each_ca_without_a_warning(pki, old):
    """The status warns only while the servers trust different CAs."""
    cas = pki.ca.certificate, old.ca.certificate
    one, two = (ServerTls(configured(pki.server(n, days=99), n)) for n in (1, 2))
    await settle(one)
    assert not tls_report.notes(views(one, two))

    trusting(pki.directory / "server-1", *cas)
    await settle(one)
    assert "trust different CAs" in tls_report.warnings(views(one, two), 0)[0]

    trusting(pki.directory / "server-2", *reversed(cas))
    async with listening(one, "client") as port:
        connection = await established(port, pki.client(signer=old))
        await settle(one)
        await settle(two)
        new_name, old_name = (ca.subject.rfc4514_string() for ca in cas)
        assert set(tls_report.notes(views(one, two))) == {
            f"certificates from {old_name}: CN=alice",
            f"certificates from {new_name}: CN=server-1, CN=server-2",
        }
        assert not tls_report.warnings(views(one, two), 0)
        assert await is_served(connection)


def test_a_difference_in_external_cas_between_servers_is_a_note_and_not_a_warning(pki):
    """A note does not change the exit code of `coord doctor`."""
    root = Party("root")
    own = trusting(pki.server(1, days=99), pki.ca.certificate, root.certify(root))
    found = views(ServerTls(configured(own)), ServerTls(configured(pki.server(2, days=99), 2)))
    assert not tls_report.warnings(found, 0)
    assert "trust different CAs" in tls_report.notes(found)[-1]


async def test_the_status_reports_a_ca_that_was_replaced_without_an_overlap(pki, old, monkeypatch):
    """This happens when cert-manager gives the CA a new key, which cuts off every client."""
    own = trusting(pki.server(signer=old), old.ca.certificate)
    tls = ServerTls(configured(own))
    async with listening(tls, "client") as port:
        pki.server()
        await settle(tls)
        assert not tls.status()["meets_unknown_ca"]
        assert not await is_served(await connect(port, pki.client(signer=old)))
    assert tls.status()["meets_unknown_ca"]
    (name,) = tls.status()["dropped_cas"]
    assert name.startswith(f"{old.ca.certificate.subject.rfc4514_string()} (key ")

    later = SimpleNamespace(monotonic=lambda: time.monotonic() + 3_600)
    monkeypatch.setattr("coord.tls.acceptor.time", later)
    assert not tls.status()["meets_unknown_ca"]
    trusting(own, old.ca.certificate, pki.ca.certificate)
    await tls.reload()
    assert not tls.status()["dropped_cas"]


async def test_a_reload_rejects_files_from_the_replaced_ca(pki, old):
    """A renewal from the old CA's directory would otherwise cut the server off."""
    old.directory = pki.directory
    tls = ServerTls(configured(old.server()))
    trusting(pki.server(), old.ca.certificate, pki.ca.certificate)
    await settle(tls)
    pki.server()
    await settle(tls)
    assert not tls.status()["reload_error"]
    old.server()
    await settle(tls)
    assert "go back to the older CA" in tls.status()["reload_error"]
    async with listening(tls, "client") as port:
        assert await is_served(await connect(port, pki.client()))


@pytest.mark.slow
@pytest.mark.parametrize("change", ["undone mistake", "organisation's older CA"])
async def test_a_reload_accepts_an_older_ca_that_undoes_a_mistake_or_is_external(pki, old, change):
    old.directory = pki.directory
    if change == "undone mistake":
        way = old, pki, old
    else:
        root = Party("root")
        root.now -= 200 * DAY
        old.ca = authority.Identity(root.certify(root, days=999), root.key)
        way = pki, old
    tls = ServerTls(configured(way[0].server()))
    for each in way[1:]:
        each.server()
        await settle(tls)
        async with listening(tls, "client") as port:
            assert await is_served(await connect(port, each.client()))


@pytest.mark.slow
@pytest.mark.parametrize("had_list", [False, True])
async def test_a_new_revocation_by_the_removed_ca_is_reported_as_having_no_effect(
    pki, old, had_list
):
    """An unchanged CRL of that CA causes no warning. A CRL of the current CA clears the warning."""
    own, earlier = trusting(pki.server(), pki.ca.certificate, old.ca.certificate), old.client("eve")
    if had_list:
        (own / "ca.crl").write_bytes(crl(old, earlier))
    tls = ServerTls(configured(own))
    await settle(tls)
    trusting(own, pki.ca.certificate)

    async def reported():
        await settle(tls)
        now, restarted = tls.status(), ServerTls(configured(own)).status()
        assert now == restarted
        return now["revoked"], ["has no effect" in it for it in now["revocation_warnings"]]

    assert await reported() == (0, [])
    (own / "ca.crl").write_bytes(crl(old, earlier, old.client()))
    assert await reported() == (0, [True])
    (own / "ca.crl").write_bytes(crl(pki, pki.client()))
    assert await reported() == (1, [])


@pytest.mark.slow
@pytest.mark.parametrize("was_in_bundle", [False, True])
async def test_the_crl_of_an_intermediate_ca_that_only_clients_send_causes_no_warning(
    pki, was_in_bundle
):
    """Its revocations are counted and enforced, even after the file is deleted."""
    root, policy, issuing = Party("root"), Party("policy"), Party("issuing")
    cas, chain = [pki.ca.certificate, root.certify(root)], [policy.certify(issuing)]
    own, eve = trusting(pki.server(), *cas, *chain * was_in_bundle), pki.directory / "eve"
    issuing.client(eve, pki, 6, sends=[*chain, root.certify(policy)])
    (own / "ca.crl").write_bytes(pem(issuing.crl(5)))
    tls = ServerTls(configured(own))
    (trusting(own, *cas) / "ca.crl").write_bytes(pem(issuing.crl(5, 6)))
    await settle(tls)
    assert (tls.status()["revoked"], tls.status()["revocation_warnings"]) == (2, [])
    (own / "ca.crl").unlink()
    async with listening(ServerTls(configured(own)), "client") as port:
        assert not await is_served(await connect(port, eve))


@pytest.mark.parametrize("was_in_bundle", [False, True])
async def test_the_crl_of_the_root_above_a_trusted_ca_causes_no_warning(pki, was_in_bundle):
    """That CRL could revoke the trusted CA."""
    root = Party("root")
    cas = pki.ca.certificate, root.certify(Party("issuing"), path_length=0)
    own = trusting(pki.server(), *cas, *[root.certify(root)] * was_in_bundle)
    (own / "ca.crl").write_bytes(pem(root.crl(5)))
    tls = ServerTls(configured(own))
    (trusting(own, *cas) / "ca.crl").write_bytes(pem(root.crl(5, 6)))
    await settle(tls)
    assert (tls.status()["revoked"], tls.status()["revocation_warnings"]) == (2, [])


def test_a_crl_of_an_untrusted_coord_ca_is_reported_even_if_an_external_ca_is_trusted(pki, old):
    root = Party("root")
    own = trusting(pki.server(), pki.ca.certificate, root.certify(root))
    (own / "ca.crl").write_bytes(crl(old, old.client()))
    assert "has no effect" in ServerTls(configured(own)).status()["revocation_warnings"][0]


@pytest.mark.parametrize(("cause", "advised"), [("unknown_ca", "ca.crt"), ("", "--hosts")])
def test_an_unknown_ca_error_from_one_server_gives_advice_about_ca_crt(cause, advised):
    """That server has missed a step of the CA's replacement, and its peer links are still open."""
    members = [{"id": n, "client": f"s{n}:1", "voter": True, "reachable": True} for n in (1, 2, 3)]
    status = {"leader": 1, "term": 1, "members": members}
    answers = [
        Answer("s1:1", ({**status, "node": 1, "role": "leader"},)),
        Answer("s2:1", ({**status, "node": 2, "role": "follower"},)),
        Answer("s3:1", None, "failed", cause),
    ]
    advice = " ".join(diagnose(list(map(NodeView.of, answers)), believe_links=True).advice)
    assert [it for it in ("ca.crt", "--hosts") if it in advice] == [advised]
