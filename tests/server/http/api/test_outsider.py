"""An outsider calls every route, opcode, admin operation and four-letter word with every option,
and no byte of a reply reveals a name, value, Stat or password hash of a protected subtree.
A reader makes the same calls, and the audit log names every value that it receives.

Requests are generated from the server's own tables. A new operation or option fails here with a
KeyError until it is given values. CI leaves out the requests to /v1/revert that combine more than
three options.
"""

from __future__ import annotations

import asyncio
import base64
import itertools
import re
import zlib
from types import SimpleNamespace

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, Acl
from coord.model.errors import NoAuthError, UnimplementedError
from coord.model.paths import QUOTA, is_inside
from coord.model.recipes import CONTENDER, HOLDER, MARK_PREFIX, MARKS
from coord.node.admin import search
from coord.node.gateway.auth.audit import Audit
from coord.node.gateway.auth.identity import digest_of
from coord.node.view import usage
from coord.protocol.native import requests as native_requests
from coord.protocol.native.client import OP_OF
from coord.protocol.sniff import FOUR_LETTER_WORDS
from coord.protocol.zookeeper import multi as zookeeper_multi
from coord.protocol.zookeeper import requests as zookeeper_requests
from coord.server.http.api import actions, recipes, writes
from coord.server.http.api.routes import ENDPOINTS
from coord.server.http.api.transactions import KEYS
from coord.server.words.collect import Collector
from coord.server.words.responder import WordResponder
from tests.server.http.api.conftest import ANN, BOB
from tests.server.office import SETTINGS
from tests.support.node import zookeeper as zk
from tests.support.node.accounts import REQUIRED, change, logged_in
from tests.support.node.audit import Records
from tests.support.node.single import Peer, Single, create, put
from tests.support.sampling import sampled
from tests.support.store.subtree import subtree
from tests.support.zookeeper import jute
from tests.support.zookeeper.jute import flag, i32, i64, text, texts

DIGEST = digest_of("ann:secret")
PRIVATE = (Acl(ALL, "digest", DIGEST),)
NAME = "hidden-name"
VALUE = b"hidden-value"
CREATED_MS = 1_555_444_333_222
"""The ctime of every protected znode: it marks their Stats."""
CHILDREN = 230
"""More than a default HTTP page, a feed message and a listing that is answered at once."""
MARKERS = {
    "name": [NAME.encode()],
    "value": [VALUE.removeprefix(b"hidden"), base64.b64encode(VALUE)],  # An excerpt splits it.
    "stat": [str(CREATED_MS).encode(), i64(CREATED_MS)],
    "hash": [DIGEST.partition(":")[2].encode()],
}
FIGURES = re.compile(rb"/top/vault\S* (has version \d|has \d+ children|was granted again)")
PATHS = ("/", "/top", "/top/vault", "/top/vault/key", "/top/vault/lock", "/top/late", "/top/gone")
"""The outsider knows or guesses these. The first two are readable."""
WRITTEN = ("/top/vault", "/top/vault/key", "/top/vault/new", f"{QUOTA}/top/vault/zookeeper_stats")
ITEM = "100-now-0"
LETTER = "100-now-0000000000.1.0000000000"
RECIPES = {
    "queues": "work queue",
    "dead-letters": "work queue",
    "running-jobs": "work queue",
    "shared-locks": "semaphore of 1",
    "drains": "group",
    "partitioners": "partitioner",
}
"""For these routes, the kind of the recipe at /top/vault/<route>."""
OWN = "/top/own"
BOTH = (False, True)
TAG = re.compile(rb"%b(\w{9})|%b(.{12})" % tuple(MARKERS["value"]))
TAGGED = {}


def leaks(data):
    """The kinds of marker in ``data``."""
    found = {kind for kind, forms in MARKERS.items() if any(form in data for form in forms)}
    return found | ({"figure"} if FIGURES.search(data) else set())


def combinations(options):
    """Every choice of one value for each name."""
    return [dict(zip(options, it, strict=True)) for it in itertools.product(*options.values())]


def secret_of(path):
    """VALUE with a tag, by which ``znodes_shown`` finds the path."""
    tag = b"%09x" % zlib.crc32(path.encode())
    TAGGED[tag] = TAGGED[base64.b64encode(tag)] = path
    return VALUE + tag


def znodes_shown(data):
    """The paths whose values are in ``data``."""
    return {TAGGED[text or encoded] for text, encoded in TAG.findall(data)}


def private(path, data=None, mode=0):
    """A protected znode."""
    return rq.Create(path, data or secret_of(path), PRIVATE, mode, 0)


class Scene:
    """A protected subtree with history, recipes, ephemerals and watches."""

    def __init__(self, api):
        self.api, self.single = api, api.single
        self.has_roles = self.single.node.settings.auth_required
        """Every ACL is open, ann is an admin, and bob's role covers only OWN."""
        if self.has_roles:
            admin = logged_in(self.single, b"root:toor")
            change(admin, "add_role", role="own", grants=[[OWN, "admin"]])
            change(admin, "add_user", name="ann", password="secret", add_roles=["admin"])
            change(admin, "add_user", name="bob", password="hidden", add_roles=["own"])
        self.reader = self.single.node.reader
        self.history = self.single.store.machine.history_id
        self.replies = []
        """(request, bytes) of everything that the outsider received."""
        self.revert_options_max = None
        """If set, limits how many options of a revert differ from their first values."""
        self.owner, ended = (logged_in(self.single, b"ann:secret") for _ in range(2))
        self.sessions = (self.owner.conn.session, ended.conn.session)
        top = rq.Create("/top", b"", (Acl(9, "world", "anyone"), *PRIVATE), 0, 0)
        for request in (top, create(OWN), create(f"{QUOTA}/top"), create(f"{QUOTA}/top/vault")):
            assert self.owner.call(request).code == 0
        self.first = self.reader.revision
        self.write(private("/top/vault"), private("/top/vault/key"))
        self.write(*(private(f"/top/vault/{NAME}-{n}") for n in range(CHILDREN)))
        for kind, mark in MARKS.items():
            base_path = f"/top/vault/{kind}"
            self.write(private(base_path, mark), private(f"{base_path}/{HOLDER}", mode=1))
            self.write(private(f"{base_path}/{CONTENDER}{NAME}-", mode=3))
        for route, kind in RECIPES.items():
            base_path = f"/top/vault/{route}"
            self.write(
                private(base_path, MARK_PREFIX + kind.encode()), private(f"{base_path}/c-", mode=3)
            )
            self.write(
                *(private(f"{base_path}/{it}") for it in ("items", "dead", f"dead/{LETTER}"))
            )
            self.write(
                private(f"{base_path}/claims"), private(f"{base_path}/claims/{ITEM}", mode=1)
            )
        self.write(*(create(it, secret_of(it)) for it in ("/top/late", "/top/gone")))
        self.middle = self.reader.revision
        self.write(rq.SetAcl("/top/late", PRIVATE, -1), rq.SetAcl("/top/gone", PRIVATE, -1))
        self.write(rq.Delete("/top/gone", -1), private(f"/top/late/{NAME}"))
        assert ended.call(private(f"/top/vault/{NAME}-ended", mode=1)).code == 0
        assert ended.call(rq.Close()).code == 0
        assert self.owner.call(rq.Get(f"/top/vault/{NAME}-1", True, 1)).code == 0

    def write(self, *operations):
        """A transaction of the owner at the marker time."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.single.hands, "wall_ms", lambda: CREATED_MS)
            assert self.owner.call(rq.Multi(operations)).code == 0

    def fire_watches(self):
        """Cause every kind of event in the subtree."""
        self.write(
            private(f"/top/vault/{NAME}"), put("/top/vault/key", secret_of("/top/vault/key"))
        )
        self.write(rq.Delete(f"/top/vault/{NAME}", -1), put("/top/vault", secret_of("/top/vault")))
        assert self.owner.call(create(f"{OWN}/last")).code == 0

    def record(self, peer, label):
        """Keep the raw bytes that ``peer`` receives."""
        write = peer.link.write

        def recording(data):
            self.replies.append((label, data))
            write(data)

        peer.link.write = recording
        return peer

    def found(self):
        """The kinds of marker received, each with one request that revealed it."""
        return {kind: label for label, data in self.replies for kind in leaks(data)}


# --- the native protocol ------------------------------------------------------------------------


def native_of(scene, op):
    """Every request with this opcode."""
    if op in native_requests.ADMIN_OPERATIONS:
        return [rq.Admin(op, it) for it in combinations(admin_options(scene)[op])]
    if op == rq.MULTI:
        inner = native_requests._OPERATIONS
        return [rq.Multi((it,)) for kind in inner for it in native_of(scene, kind)]
    if op == rq.CREATE:
        modes = range(7)
        return [rq.Create(path, b"", OPEN, m, 1_000 * (m > 4)) for path in WRITTEN for m in modes]
    values = {
        "path": WRITTEN if op in native_requests.WRITES else PATHS,
        **dict.fromkeys(("watch", "with_values", "with_acls", "recursive"), BOTH),
        **dict.fromkeys(("level", "mode"), (0, 1, 2)),
        **dict.fromkeys(("token", "watch_id", "last_revision", "timeout_ms", "takeover_ms"), (1,)),
        "after": ("", "a"),
        "limit": (0, 1),
        "revision": (0, scene.middle),
        "resume": (None, (scene.history, scene.first)),
        "data": (b"",),
        "acl": (OPEN,),
        "version": (-1, 99),
        "field": tuple(native_requests._FIELD_OPERANDS),
        "relation": ("=", "<"),
        "operand": (False, 0, b""),
        "scheme": ("digest", "ip", "super"),
        "credential": (b"ann:wrong",),
        "session_id": scene.sessions,
        "secret": (bytes(16),),
        "client": ("outsider",),
    }
    kind = {number: kind for kind, number in OP_OF.items()}[op]
    return [kind(**it) for it in combinations({name: values[name] for name in kind._fields})]


def admin_options(scene):
    """Values of the arguments of each admin operation."""
    return {
        **{op: {} for op in (rq.STATUS, rq.DIGEST, rq.MEMBERS, rq.SNAPSHOT)},
        rq.FINALIZE_UPGRADE: {},
        rq.HISTORY: {
            "path": PATHS,
            "before": (0, scene.middle + 1),
            "limit": (0, 1),
            "since": (None, scene.first, scene.middle),
            "single": BOTH,
            "deletes": BOTH,
            "recursive": BOTH,
            "current": BOTH,
        },
        rq.USAGE: {
            "path": PATHS,
            "depth": (0, 9),
            "after": ("", "/top/vault", "/top/vault/a"),
            "since": (None, 0),
            "until": (scene.reader.revision,),
        },
        rq.SEARCH: {
            "path": PATHS,
            "text": ("hidden", "/"),
            "in": ("both", "paths", "values"),
            "after": ("", "/top/vault", "/top/vault/a"),
            "limit": (1, 500),
        },
        rq.WHY_SESSION: {"session": scene.sessions},
        rq.RESULT_OF: {"session": scene.sessions, "secret": (bytes(16),), "seq": (1, 5)},
        rq.MEMBER_CHANGE: {"action": ("add",), "id": (2,), "dry_run": BOTH},
        rq.DROP_HISTORY: {"through": (scene.middle,)},
        rq.BACKUP: {},
        rq.BACKUP_READ: {"checksum": (bytes(32),), "offset": (0,)},
        rq.TRANSFER: {"to": (0,)},
        rq.LOG_TAIL: {"from": (scene.first,)},
        rq.SESSIONS: {"after": (0, 1)},
        rq.DIAGNOSTICS: {"server": (1, 2)},
        rq.ACTIVITY: {"server": (1, 2), "interval_ms": (1, 10_000)},
        rq.ACCOUNTS: {"kind": ["users", "roles", "tokens"]},
        rq.ACCOUNT_CHANGE: {"action": ["add_user", "create_token"], "name": ["bob"]},
    }


def call_native(scene, credential, ops=(*native_requests.WRITES, *native_requests.OTHERS)):
    """One connection for each opcode; it stays open to receive events."""
    for op in ops:
        peer = None
        for request in native_of(scene, op):
            if peer is None or peer.link.is_closed:
                peer = scene.record(Peer(scene.single), f"native opcode {op}")
                if credential:
                    peer.call(rq.Auth("digest", credential))
                if op != rq.CONNECT:
                    peer.connect()
            (xid,) = peer.send(request)
            # A ping is answered after a heartbeat round.
            Single.pass_ms(scene.single, 500 if op == rq.PING else 0)
            assert peer.reply(xid) is not None, request
            peer.link.received.clear()


# --- the ZooKeeper protocol ---------------------------------------------------------------------


def zookeeper_records():
    """Request bodies by opcode."""
    paths = [text(path) for path in PATHS]
    written = [text(path) for path in WRITTEN]
    versions = (i32(-1), i32(99))
    creates = [jute.create_record(path, b"", n, jute.OPEN) for path in WRITTEN for n in range(7)]
    fields = {
        (1, 15, 19): [creates],
        (21,): [creates, [i64(1_000)]],
        (2, 13): [written, versions],
        (3, 4, 8, 12): [paths, [flag(it) for it in BOTH]],
        (5,): [written, [jute.buffer(b"")], versions],
        (7,): [written, [jute.acl(jute.OPEN)], versions],
        (6, 9, 103, 104): [paths],
        (11, 107, -11): [],
        (16,): [[zk.reconfig("").record]],
        (17, 18): [paths, [i32(kind) for kind in range(1, 6)]],
        (100,): [[zk.auth("digest", b"ann:wrong").record]],
        (101,): [[i64(0), i64(2**40)], [texts(PATHS) * 3]],
        (102,): [[jute.buffer(b"")]],
        (105,): [[i64(0), i64(2**40)], [texts(PATHS) * 5]],
        (106,): [paths, [i32(0), i32(1)]],
    }
    records = {
        op: [b"".join(it) for it in itertools.product(*parts)]
        for ops, parts in fields.items()
        for op in ops
    }
    in_multi = (*zookeeper_multi._CREATES, *zookeeper_multi._OTHERS)
    for op, inner in ((rq.MULTI, in_multi), (rq.MULTI_READ, (4, 8))):
        records[op] = [jute.multi_record((kind, it)) for kind in inner for it in records[kind]]
    return records


def call_zookeeper(
    scene, credential, ops=(*zookeeper_requests.OPERATIONS, rq.MULTI, rq.MULTI_READ)
):
    """As ``call_native``."""
    records = zookeeper_records()
    for op in ops:
        peer = scene.record(zk.zoo(scene.single), f"ZooKeeper opcode {op}")
        if credential:
            peer.ok(zk.auth("digest", credential))
        for record in records[op]:
            peer.call(zk.Request(op, record, {rq.PING: -2, rq.AUTH: -4}.get(op)))


def call_words(scene, directory):
    """Every word, including those that are off by default."""
    listener = SimpleNamespace(connections=1, refused=0)
    collector = Collector(scene.single.node, listener, "version", directory, SETTINGS)
    responder = WordResponder(collector, [word.decode() for word in FOUR_LETTER_WORDS])
    for word in FOUR_LETTER_WORDS:
        answer = responder.answer(word, zk.ADDRESS)
        scene.replies.append((word, answer() if callable(answer) else answer))


# --- HTTP ---------------------------------------------------------------------------------------


def http_options(scene, endpoint, schemas):
    """Values of query parameters or body members; None leaves one out."""
    acl = [{"permissions": ["read"], "scheme": "world", "id": "anyone"}]
    operation = {"acl": acl, "token": 1, "version": 99, "field": "value", "operand": ""}
    values = {
        **dict.fromkeys(("limit", "skip", "token", "ttl_ms"), (None, 1)),
        **dict.fromkeys(("min_revision", "wait_ms", "member"), (1,)),
        **dict.fromkeys(("name", "client", "user", "password", "value"), ("abcd",)),
        "revision": (None, scene.middle),
        "revisions": (None, f"{scene.first + 1}-{scene.middle}"),
        "source": (None, "/top/vault"),
        "deleted_until": (None, scene.single.node.reader.revision),
        "before": (None, scene.middle + 1),
        "after": (None, "/top/vault", "/top/vault/a") if "under" in schemas else (None, "1"),
        "under": ("/", "/top/vault"),
        "child": (None, ["vault", "key", "late", "gone"]),
        "q": ("hidden", "/"),
        "version": (None, 99),
        "guard": (None, "/top/vault/key"),
        "resume": (None, f"{scene.history:x}.{scene.first}"),
        "timeout_ms": (10_000,),
        "fingerprint": (None, "abcd") if "dry_run" in schemas else ("abcd",),
        "read_at": (scene.first,),
        "from_path": ("/top",),
        "coord_export": (1,),
        "path": ("/top",),
        "exclude": (None, "/top/vault" if schemas is endpoint.query else ["/top/vault"]),
        "excluded": (None,),
        "znodes": ({"vault/key": {"value": ""}, "new": {}},),
        "acl": (acl,),
        "operations": [
            [{"op": op, "path": path, **{k: v for k, v in operation.items() if k in KEYS[op]}}]
            for op in writes.OPERATIONS
            for path in WRITTEN
        ],
    }
    if "/revert/" not in endpoint.path:  # The digest is that of a subtree without hidden znodes.
        values["fingerprint"] = (None, f"{scene.middle}.e3b0c44298fc1c14")
    if "/dead-letters/" in endpoint.path:
        values["name"] = (LETTER,)
    if "/running-jobs/" in endpoint.path:
        values["name"] = (ITEM,)
    flags = ("false", "true") if schemas is endpoint.query else BOTH
    choices = combinations({
        name: flags if schema.get("type") == "boolean" else schema.get("enum") or values[name]
        for name, schema in schemas.items()
    })  # fmt: skip
    if "/revert/" in endpoint.path and (limit := scene.revert_options_max):
        return [it for it in choices if sum(it[name] != choices[0][name] for name in it) <= limit]
    return choices


def http_requests(scene, endpoint):
    """(URL, query, body): every query with the first body, and every body with the first query."""
    paths = PATHS
    if endpoint.method != "GET":
        paths = (*WRITTEN, "/top/vault/lock", "/top/late")
    if (route := endpoint.path.split("/")[2]) in RECIPES:
        paths = (*paths, f"/top/vault/{route}")
    urls = [
        endpoint.path.format(path=path[1:], session=session)
        for path in paths
        for session in scene.sessions
    ]
    queries = http_options(scene, endpoint, endpoint.query)
    bodies = http_options(scene, endpoint, endpoint.body["properties"] if endpoint.body else {})
    pairs = [(it, bodies[0]) for it in queries] + [(queries[0], it) for it in bodies[1:]]
    for url, pair in itertools.product(dict.fromkeys(urls), pairs):
        query, body = ({k: v for k, v in it.items() if v is not None} for it in pair)
        yield url, query, body if endpoint.body else None


async def fetch(scene, method, url, headers, query=None, body=None):
    """Record a response and all pages behind it; return the last status."""
    api = scene.api
    async with api.client.request(
        method, api.url(url), params=query, json=body, headers=headers
    ) as reply:
        data = await reply.read()
        scene.replies.append((f"{method} {url} {query}", repr(reply.raw_headers).encode() + data))
        assert reply.status < 500, (url, data)
        cursor = b'"more": true' in data and (await reply.json())["next"]
    if cursor:
        name = "before" if "/history/" in url else "after"
        await fetch(scene, method, url, headers, {**query, name: cursor})
    return reply.status


async def call_http(scene, login, endpoints=(*ENDPOINTS, actions.ENDPOINT)):
    """Every endpoint except event streams."""
    lease = await scene.api.lease(headers=login)
    for endpoint in endpoints:
        if endpoint.answer_type == "text/event-stream":
            continue
        headers = {**login, **(lease if endpoint.in_session else {})}
        statuses = {
            await fetch(scene, endpoint.method, url, headers, query, body)
            for url, query, body in http_requests(scene, endpoint)
        }
        # The URL of another client's session is refused as a bad argument.
        assert statuses != {400} or "{session}" in endpoint.path, endpoint.path


async def call_other_routes(scene, login):
    """The routes outside the API's table, and raw values."""
    known = {endpoint.path for endpoint in ENDPOINTS} | {"/page/feed"}
    for resource in scene.api.server._runner.app.router.resources():
        if resource.canonical not in known:
            await fetch(scene, "GET", resource.canonical.format(name="js/api.js"), login)
    raw = {**login, "Accept": "application/octet-stream"}
    for path, revision in itertools.product(PATHS, (0, scene.middle)):
        await fetch(scene, "GET", f"/v1/nodes{path}", raw, {"revision": revision})


async def call_streams(scene, login):
    """Open every event stream, change the subtree, and read each stream past the changes."""
    api = scene.api
    wanted = [
        (url, query)
        for endpoint in ENDPOINTS
        if endpoint.answer_type == "text/event-stream"
        for url, query, _ in http_requests(scene, endpoint)
    ]
    directories = [("dir", path) for path in (*PATHS, OWN)]
    tokens = ("", f"{scene.history:x}.{scene.first}")
    wanted += [("/page/feed", [*directories, ("since", it)]) for it in tokens]
    streams = [await api.client.get(api.url(u), params=q, headers=login) for u, q in wanted]
    scene.fire_watches()
    last = scene.reader.revision
    for _ in range(2):  # The second round reaches streams that had an event before the first.
        scene.single.node.gateway.streams.bookmark()
    scene.single.node.gateway.replies.flush()
    for label, stream in zip(wanted, streams, strict=True):
        async with stream:
            revision = 0
            if scene.has_roles and stream.status == 403:
                scene.replies.append((label, await stream.read()))
                continue
            while revision < last:
                message = await stream.content.readuntil(b"\n\n")
                assert message, label
                scene.replies.append((label, message))
                found = re.match(rb"id: \w+\.(\d+)", message)
                revision = int(found[1]) if found else revision


# --- tests --------------------------------------------------------------------------------------


@pytest.fixture
async def scene(api, monkeypatch):
    """Time stands still, so no session expires; walks end within the subtree's size."""
    monkeypatch.setattr(api.single, "pass_ms", lambda _: api.single.run())
    monkeypatch.setattr(recipes, "LOOKED_MAX", 100)
    monkeypatch.setattr(search, "PAGE_WORK", 100)
    monkeypatch.setattr(usage, "PAGE_WORK", 100)
    asyncio.get_running_loop().set_debug(False)  # It would dominate the time of each request.
    if api.single.node.settings.auth_required:
        monkeypatch.setitem(globals(), "PRIVATE", OPEN)
    return Scene(api)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("api", "credential", "login"),
    [({}, b"", {}), ({}, b"bob:hidden", BOB), (REQUIRED, b"bob:hidden", BOB)],
    ids=["anonymous", "other-user", "other-role"],
    indirect=["api"],
)
@pytest.mark.parametrize("options_max", sampled([3, None], [3]), ids=["sample", "all"])
async def test_an_unauthorized_client_cannot_read_or_change_a_protected_subtree(
    scene, tmp_path, credential, login, options_max
):
    """No reply, error, cursor, header or event contains a protected name, value, Stat or hash."""
    scene.revert_options_max = options_max
    before = subtree(scene.reader, "/")
    await call_http(scene, login)
    await call_other_routes(scene, login)
    call_native(scene, credential)
    call_zookeeper(scene, credential)
    call_words(scene, tmp_path)
    after = subtree(scene.reader, "/")
    await call_streams(scene, login)

    assert scene.found() == {}
    assert after == before


@pytest.mark.slow
@pytest.mark.parametrize("api", [REQUIRED], indirect=True)
async def test_a_required_login_leaves_only_probes_open(scene, tmp_path):
    """Every other route, opcode and word is refused, although all ACLs are open."""
    statuses = {}
    for route in scene.api.server._runner.app.router.routes():
        url = route.resource.canonical.format(path="top", session=1, name="js/api.js")
        async with scene.api.client.request(route.method, scene.api.url(url)) as reply:
            statuses[url] = statuses.get(url, set()) | {reply.status}
    probes = {"/livez", "/readyz", "/v1/login", "/", "/page/js/api.js"}
    assert {url for url, seen in statuses.items() if seen != {401}} == probes

    for op in (*native_requests.WRITES, *native_requests.OTHERS):
        reply = Peer(scene.single, "127.0.0.1:1").call(native_of(scene, op)[0])
        assert reply.code != 0 or op == rq.STATUS, op
    (status,) = Peer(scene.single).call(rq.Admin(rq.STATUS, {})).body
    assert status.keys() == {
        *("cluster", "node", "leader", "members", "login_required", "refusal", "refusal_cause")
    }

    for op, records in zookeeper_records().items():
        if op not in (rq.PING, rq.CLOSE, rq.AUTH, rq.SASL):
            reply = zk.zoo(scene.single).call(zk.Request(op, records[0], None))
            assert reply.err in (NoAuthError.code, UnimplementedError.code), op

    call_words(scene, tmp_path)
    answered = {word for word, data in scene.replies if data and b"auth.required" not in data}
    assert answered == {b"ruok", b"isro"}


def unrecorded(data, records):
    """The znodes whose values are in ``data``, but that none of these audit records names."""
    # The tag of a sequential znode stands for its path without the number.
    named = {re.sub(r"-\d{10}$", "-", it) for one in records for it in one.get("values", ())}
    tops = [it for one in records for it in one.get("values_under", ())]
    return {it for it in znodes_shown(data) - named if not any(is_inside(it, top) for top in tops)}


class Audited(list):
    """Takes the place of ``Scene.replies``, and adds the latest request's audit records to each."""

    def __init__(self, records):
        super().__init__()
        self.records, self.latest = records, []

    def append(self, reply):
        self.latest = self.records[:] or self.latest  # An event has no record of its own.
        self.records.clear()
        super().append((*reply, self.latest))


@pytest.fixture
def few_children(monkeypatch):
    """Makes a ``scene`` that is requested after it cheap to read."""
    monkeypatch.setitem(globals(), "CHILDREN", 2)


@pytest.mark.slow
@pytest.mark.parametrize("api", [REQUIRED | {"audit": Audit(Records(), reads=True)}], indirect=True)
async def test_the_audit_log_names_every_value_that_a_reader_receives(few_children, scene):
    """A new route that returns values fails here until it calls ``Call.discloses``."""
    admin = logged_in(scene.single, b"root:toor")
    change(admin, "add_role", role="reader", grants=[["/", "read"]])
    change(admin, "add_user", name="eve", password="reads", add_roles=["reader"])
    login = {"Authorization": "Basic " + base64.b64encode(b"eve:reads").decode()}
    records = scene.single.node.gateway.audit.sink
    scene.revert_options_max = 1
    scene.replies = replies = Audited(records)
    await call_http(scene, login)
    await call_other_routes(scene, login)
    call_native(scene, b"eve:reads")
    call_zookeeper(scene, b"eve:reads")
    call_native(scene, b"ann:secret", (rq.LOG_TAIL,))
    scene.replies = []
    await call_streams(scene, login)
    urls = dict.fromkeys(str(label) for label, _ in scene.replies if isinstance(label, tuple))
    opened = dict(zip(urls, ([it] for it in records if it["op"] == "request"), strict=True))
    for label, _, own in replies:  # The connections of the client port are still watching too.
        opened.setdefault(label, []).extend(own)
    replies.extend((str(label), data, opened[str(label)]) for label, data in scene.replies)

    assert {label: gap for label, *reply in replies if (gap := unrecorded(*reply))} == {}
    showing = " ".join({label for label, data, _ in replies if znodes_shown(data)})
    for kind in ("children", "search", "revert", "dead-letters", "watch", "native", "ZooKeeper"):
        assert kind in showing


async def test_the_leak_check_finds_every_marker_in_the_replies_to_the_owner(scene):
    """This is the positive control: the check recognizes each protocol's encoding."""
    reads = (rq.GET, rq.GET_ACL, rq.CHILDREN)
    for call in (call_native, call_zookeeper):
        call(scene, b"ann:secret", reads)
        assert scene.found().keys() == MARKERS.keys()
        scene.replies.clear()
    for route in ("nodes", "acl", "children"):
        await fetch(scene, "GET", f"/v1/{route}/top/vault", ANN, {})
    assert scene.found().keys() == MARKERS.keys()


@pytest.mark.slow
async def test_listings_do_not_enter_a_protected_directory(scene, tmp_path):
    """The names of the directory's children stay hidden even if the children have the open ACL."""
    base_path = f"/top/vault/{NAME}-open"
    scene.write(
        create(base_path, MARKS["lock"]), rq.Create(f"{base_path}/{HOLDER}", VALUE, OPEN, 1, 0)
    )
    listings = [it for it in ENDPOINTS if it.method == "GET" and "{path}" not in it.path]
    await call_http(scene, {}, listings)
    call_native(scene, b"", (rq.LIST_WATCH, rq.SESSIONS, rq.WHY_SESSION, rq.USAGE, rq.SEARCH))
    call_words(scene, tmp_path)

    assert scene.found() == {}


async def test_a_recursive_delete_names_no_protected_znode(scene):
    """The delete starts at a readable znode and is refused further down."""
    scene.write(private(f"/top/vault/z-{NAME}"), private(f"/top/vault/z-{NAME}/child"))

    assert await fetch(scene, "DELETE", "/v1/nodes/top", {}, {"recursive": "true"}) == 412
    assert scene.found() == {}


@pytest.mark.slow
async def test_recreating_a_directory_does_not_reveal_its_former_names(scene):
    """The new, open ACL does not apply to the past."""
    scene.write(rq.Delete(f"/top/late/{NAME}", -1), rq.Delete("/top/late", -1), create("/top/late"))
    await call_streams(scene, {})

    assert "name" not in scene.found()
