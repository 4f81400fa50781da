"""Translates ZooKeeper's properties into coord's settings, and reports the differences."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NamedTuple

from coord.config.loader import is_loopback, load
from coord.config.options import OPTIONS
from coord.config.parsers import NODE_ID_MAX, OutOfRangeError, show_bytes
from coord.config.zookeeper.omitted import why_omitted
from coord.config.zookeeper.properties import Properties
from coord.config.zookeeper.required_login import refusals, required_schemes
from coord.config.zookeeper.servers import Address, Server, parse_host, read_servers
from coord.model.errors import ConfigError
from coord.model.limits import VALUE_BYTES_MAX
from coord.model.networks import ip_of
from coord.protocol.sniff import FOUR_LETTER_WORDS, PROBE_WORDS

_TICK_MS: Final = 3_000
_ADMIN_PORT: Final = 8_080
"""ZooKeeper's default tickTime and admin.serverPort."""
_PEER_PORTS: Final = 10
"""How many ports are tried for the peer listener of a standalone server."""
_LOOPBACK: Final = "127.0.0.1"
_IPV4_ONLY: Final = (
    "this host cannot listen on IPv4 and IPv6 at once, so coord listens on IPv4 only: for IPv6,"
    " replace 0.0.0.0 with [::]"
)
_JAVA_FLAGS: Final = (
    "Java flags, such as -Djute.maxbuffer, were not read. Start scripts set them too, so read them"
    " from the running ZooKeeper with `ps -ww -o args= -C java`"
)
_SASL_KEYS: Final = (
    "kerberos.", "sasl.", "superUser", "jaasLoginRenew", "requireClientAuthScheme",
    "allowSaslFailedClients",
)  # fmt: skip
_CLIENT_AUTH: Final = {"need": "required", "want": "optional", "none": "off"}


class Local(NamedTuple):
    """What zoo.cfg does not say about this server. ``myid`` may be None for a standalone server."""

    myid: int | None
    directory: str
    host: str = ""
    tls_dir: str = ""
    is_dual_stack: bool = False
    """Whether a listener on [::] accepts IPv4 as well on this host."""
    keytab: str | None = None
    """The keytab that the JAAS file names. It is "" if the file does not configure Kerberos, and
    None if there is no JAAS file."""
    is_taken: Callable[[Address], bool] = lambda _address: False
    """Whether a program other than ZooKeeper's AdminServer seems to listen on a local address."""
    has_users: bool = False
    """Whether the JAAS file's server section defines DIGEST-MD5 users."""


class Translation(NamedTuple):
    """The settings for coord, with notes for the operator. ``omitted`` lists dropped or adjusted
    ZooKeeper keys, with the reasons."""

    settings: dict[str, Any]
    omitted: dict[str, str]
    notes: list[str]


def translate(properties: Properties, local: Local) -> Translation:
    """Translate the properties, and validate the result. Raises ConfigError."""
    made = _Translator(properties, local).run()
    load({key: (value, "from-zookeeper") for key, value in made.settings.items()}, {}, None)
    return made


class _Translator:
    def __init__(self, properties: Properties, local: Local) -> None:
        self._zoo = properties
        self._local = local
        self._settings: dict[str, Any] = {"node.dir": local.directory}
        self._omitted: dict[str, str] = {}
        self._notes: list[str] = []

    def run(self) -> Translation:
        servers, myid = self._servers()
        client, tls_mode = self._client_port(servers[myid])
        if self._is_standalone(servers):
            self._standalone(myid, client)
        else:
            self._ensemble(servers, myid)
        self._tls(tls_mode)
        self._http(client, servers, myid)
        self._timeouts()
        self._limits()
        self._kerberos()
        self._features()
        self._logins()
        self._words()
        self._schemes()
        for key, entry in self._zoo.entries.items():
            if key not in self._zoo.used:
                reason = why_omitted(key)
                # Show only the position of an unknown line that is not KEY=VALUE: it may be part of
                # a wrapped password.
                name = key if reason or entry.is_assignment else entry.where
                self._omitted[name] = reason or "coord has no such setting"
        settings = {key: self._settings[key] for key in OPTIONS if key in self._settings}
        return Translation(settings, self._omitted, [*self._notes, _JAVA_FLAGS])

    def _carry(self, source: str, key: str, value: int) -> None:
        """Set ``key`` to ``value`` from ZooKeeper's key ``source``, clamped to coord's range."""
        try:
            self._settings[key] = OPTIONS[key].parse(max(0, value))
        except OutOfRangeError as error:
            self._settings[key] = error.nearest
            self._omitted[source] = f"{key} {error}, so it is {error.nearest} instead of {value}"

    def _host(self, key: str) -> str:
        try:
            return parse_host(self._zoo.text(key))
        except ValueError as error:
            raise self._zoo.entries[key].error(str(error)) from None

    # --- addresses ------------------------------------------------------------------------------

    def _wildcard(self, own: Server) -> str:
        """Choose the wildcard address. Java listens on both IPv4 and IPv6 if it can, even for
        0.0.0.0."""
        if self._local.is_dual_stack or own.peer.host.startswith("["):
            return "[::]"
        if _IPV4_ONLY not in self._notes:
            self._notes.append(_IPV4_ONLY)
        return "0.0.0.0"  # noqa: S104 - as in ZooKeeper

    def _servers(self) -> tuple[dict[int, Server], int]:
        servers, myid = read_servers(self._zoo), self._local.myid
        if not servers:
            myid = 1 if myid is None else myid
            servers = {myid: Server()}
        if myid not in servers:
            raise ConfigError(f"this server's id is {myid}, but there is no server.{myid} line")
        return servers, myid

    def _is_standalone(self, servers: dict[int, Server]) -> bool:
        first, *others = servers.values()
        return not others and (not first.key or self._zoo.switch("standaloneEnabled", default=True))

    def _standalone(self, myid: int, client: Address) -> None:
        """Configure a one-server cluster. The peer port derives from the client port, so that
        servers on one host get different ones."""
        first = client.port + (100 if client.port + 100 + _PEER_PORTS <= 65_536 else -100)
        peers = [Address(_LOOPBACK, first + it) for it in range(_PEER_PORTS)]
        free = next((it for it in peers if not self._local.is_taken(it)), None)
        peer = free or peers[0]
        if free != peers[0]:
            self._notes.append(
                f"another program listens on port {first}: coord's peer port is {peer.port},"
                " which must be free at the cutover"
            )
        number = self._renumbered([myid])[myid]
        self._settings |= {
            "node.id": number,
            "node.peer": str(peer),
            "node.advertise_peer": str(peer),
            "cluster.initial": [f"{number}={peer}"],
            # Like standalone ZooKeeper, list no client address in /zookeeper/config, so that
            # Curator keeps its connect string.
            "zookeeper.publish_addresses": False,
        }

    def _ensemble(self, servers: dict[int, Server], myid: int) -> None:
        own = servers[myid]
        listens_everywhere = self._zoo.switch("quorumListenOnAllIPs") or not own.peer.host
        if not own.peer.host:
            own = own._replace(peer=Address(self._local.host, own.peer.port))
        servers = servers | {myid: own}
        for server in servers.values():
            if not server.peer.host:
                remedy = "pass --host with" if server is own else "replace it with"
                raise ConfigError(
                    f"{server.key} has a wildcard address: {remedy} the host name that the other"
                    " servers' files give for it"
                )
            if server.has_more_addresses:
                self._notes.append(f"{server.key} has several addresses; coord uses the first")
        ids = self._renumbered(list(servers))
        peers = {n: self._peer(server, servers) for n, server in servers.items()}
        # Omit client addresses, so that every server's zoo.cfg gives the same cluster.initial.
        voters = [f"{ids[n]}={peers[n]}" for n, it in servers.items() if not it.is_observer]
        peer = peers[myid]._replace(host=self._wildcard(own)) if listens_everywhere else peers[myid]
        self._settings |= {
            "node.id": ids[myid],
            "node.peer": str(peer),
            "node.advertise_peer": str(peers[myid]),
            "cluster.initial": voters,
        }
        if own.is_observer:
            self._settings["cluster.observer"] = True
        # ZooKeeper publishes a client address only if the server.N line has one. If coord published
        # more addresses, Curator would replace its connect string, and Curator before 5.6 would
        # also drop its chroot.
        is_listed = [bool(it.client.port) for it in servers.values()]
        self._settings["zookeeper.publish_addresses"] = all(is_listed)
        if any(is_listed) and not all(is_listed):
            self._notes.append(
                "only some server.N lines have a client address, so /zookeeper/config will list"
                " none, and Curator clients will keep their connect string"
            )

    def _peer(self, server: Server, servers: dict[int, Server]) -> Address:
        """Choose a server's peer address. ZooKeeper's servers on one host can share a quorum port,
        since only the leader listens on it. coord's cannot, so such servers use their
        election ports."""
        # When choosing a voter's port, ignore observers. Some servers' files may omit them, and
        # every file must yield the same port.
        rivals = [it for it in servers.values() if server.is_observer or not it.is_observer]
        neighbours = filter(server.shares_host_with, rivals)
        if server.election_port and any(it.peer.port == server.peer.port for it in neighbours):
            self._notes.append(f"{server.key} shares its quorum port; coord uses its election port")
            return server.peer._replace(port=server.election_port)
        return server.peer

    def _renumbered(self, ids: list[int]) -> dict[int, int]:
        """Map ZooKeeper's ids to coord's. Invalid ones, such as 0, become the lowest unused ids."""
        unused = (n for n in itertools.count(1) if n not in ids)
        found = {n: n if 1 <= n <= NODE_ID_MAX else next(unused) for n in ids}
        self._notes += [
            f"server {old} becomes server {new}: ids range from 1 to {NODE_ID_MAX}"
            for old, new in found.items()
            if old != new
        ]
        return found

    def _address(self, key: str, listed: Address) -> Address:
        """Return ``listed``, the address in the server.N line. A missing port comes from the
        property ``key``, and a missing host from ``key + "Address"``."""
        given = Address(self._host(f"{key}Address"), self._zoo.port(key))
        if given.port and listed.port and given.port != listed.port:
            raise self._zoo.entries[key].error("differs from the port in this server's line")
        return Address(listed.host or given.host, listed.port or given.port)

    def _client_port(self, own: Server) -> tuple[Address, str]:
        """Set the client addresses. Return the listen address and its TLS mode."""
        plain = self._address("clientPort", own.client)
        secure = self._address("secureClientPort", own.secure_client)
        if not plain.port and not secure.port:
            raise ConfigError("no client port: set clientPort (keys are case-sensitive)")
        mode = "optional" if self._zoo.switch("client.portUnification") else "off"
        if plain.port and secure.port and is_loopback(str(plain)) and not is_loopback(str(secure)):
            # Keep only the TLS port. A combined port would accept plaintext from other hosts, which
            # ZooKeeper did not.
            self._omitted["clientPort"] = (
                f"coord has one client port: clients of {plain} must use TLS on port {secure.port}"
            )
            plain = Address()
        elif plain.port and secure.port:
            kept = plain if plain.host else plain.port
            self._omitted["secureClientPort"] = (
                f"coord has one client port: TLS clients must use {kept}, not {secure.port}"
            )
        if secure.port:
            mode = "optional" if plain.port else "required"
        client = plain if plain.port else secure
        listen = Address(client.host or self._wildcard(own), client.port)
        host = client.host or self._local.host or own.peer.host
        advertised = Address(host or _LOOPBACK, client.port)
        if not host:
            self._notes.append(
                f"the advertised client address is {advertised}: pass --host if clients run on"
                " other hosts"
            )
        self._settings |= {"node.client": str(listen), "node.advertise_client": str(advertised)}
        return listen, mode

    def _why_no_http(self, address: Address, servers: dict[int, Server], myid: int) -> str:
        """Return why HTTP must stay off, or "". coord cannot start if its HTTP port is taken,
        whereas a ZooKeeper ensemble member can."""
        zoo, own, port = self._zoo, servers[myid], address.port
        if not port:
            return "admin.serverPort is 0"
        if any(self._settings[key].endswith(f":{port}") for key in ("node.client", "node.peer")):
            return f"port {port} is the client or peer port"
        earlier = [it.key for n, it in servers.items() if n < myid and own.shares_host_with(it)]
        if earlier and not zoo.text("admin.serverPort"):
            return f"port {port} is left to {earlier[0]} on this host"
        # ``is_taken`` would mistake an AdminServer with HTTPS or a custom URL for another program.
        is_unusual = zoo.switch("admin.forceHttps") or "admin.commandURL" in zoo.entries
        if not is_unusual and self._local.is_taken(address):
            return f"another program listens on port {port}"
        return ""

    def _http(self, client: Address, servers: dict[int, Server], myid: int) -> None:
        """Configure the HTTP listener. Unlike the AdminServer, it gives access to the znodes, so it
        binds to loopback: a firewall may admit more hosts to this port than to the client port."""
        if not self._zoo.switch("admin.enableServer", default=True):
            return
        own, host = servers[myid], client.host
        if self._zoo.text("admin.serverAddress"):
            host = self._host("admin.serverAddress") or self._wildcard(own)
        port = self._zoo.port("admin.serverPort", _ADMIN_PORT)
        wanted = Address(host, port)
        address = wanted if is_loopback(str(wanted)) else Address(_LOOPBACK, port)
        if reason := self._why_no_http(address, servers, myid):
            self._notes.append(
                f"HTTP is off, because {reason}: for /commands, /metrics and the web UI, set"
                " node.http to an address with a free port"
            )
            return
        self._settings["node.http"] = str(address)
        names = {host, own.peer.host, self._local.host} - {"", "localhost"}
        if known := sorted(name for name in names if ip_of(name) is None):
            self._settings["node.http_names"] = known
        if address != wanted:
            self._notes.append(
                f"HTTP listens only on {address}, because it can also read and change znodes. For"
                " probes and Prometheus on other hosts, restrict the port like the client port,"
                f' and set http = "{wanted}" under [node]'
            )

    # --- TLS ------------------------------------------------------------------------------------

    def _tls(self, clients: str) -> None:
        """Configure TLS. Fail if ZooKeeper secured a connection for which coord has no
        certificates."""
        zoo, settings, directory = self._zoo, self._settings, self._local.tls_dir
        http = "required" if clients == "required" else "off"
        if zoo.switch("admin.forceHttps"):
            http = "required"
        elif zoo.switch("admin.portUnification") and http == "off":
            http = "optional"
        secured = [key for key in ("sslQuorum", "quorum.auth.enableSasl") if zoo.switch(key)]
        voters = [member.partition("=")[2] for member in settings["cluster.initial"]]
        if directory:
            settings["tls.dir"] = directory
        elif secured:
            raise zoo.entries[secured[0]].error(
                "is set, and coord's servers need their own certificates to authenticate each"
                " other: create them with `coord certs init` and pass --tls-dir"
            )
        elif not all(is_loopback(peer) for peer in (settings["node.peer"], *voters)):
            settings["peers.insecure"] = True
            self._notes.append(
                "as in ZooKeeper, servers do not authenticate each other: firewall the peer port,"
                " or pass --tls-dir"
            )
        if not directory and clients == http == "off":
            return
        if directory and clients == "off":
            uses = "between servers only" if http == "off" else "between servers and for HTTP only"
            self._notes.append(
                f"TLS is on {uses}, because there is no secureClientPort: to let clients use it,"
                ' set tls.clients to "optional" or "required"'
            )
        settings |= {"tls.peers": "required" if directory else "off"}
        settings |= {"tls.clients": clients, "tls.http": http}
        settings["tls.client_auth"] = _CLIENT_AUTH[zoo.choice("ssl.clientAuth", *_CLIENT_AUTH)]
        if zoo.switch("admin.needClientAuth"):
            settings["tls.http_auth"] = "required"
        elif clients != "required":
            settings["tls.http_auth"] = "off"
        if not directory:
            settings["tls.cert"] = self._pem("ssl.keyStore")
            if settings["tls.client_auth"] != "off" or settings.get("tls.http_auth") == "required":
                settings["tls.ca"] = self._pem("ssl.trustStore")

    def _pem(self, store: str) -> str:
        location = self._zoo.text(f"{store}.location")
        kind = self._zoo.text(f"{store}.type", Path(location).suffix.removeprefix("."))
        if not location or kind.upper() != "PEM":
            raise ConfigError(
                f"TLS is on, but {store}.location does not name a PEM file: convert the stores to"
                " ca.crt, tls.crt and tls.key, or run `coord certs init`, and pass --tls-dir"
            )
        return location

    # --- behaviour ------------------------------------------------------------------------------

    def _timeouts(self) -> None:
        tick_ms = self._zoo.number("tickTime", _TICK_MS)
        if tick_ms <= 0:
            raise self._zoo.entries["tickTime"].error("must be positive")
        lowest, highest = (self._zoo.number(f"{end}SessionTimeout", -1) for end in ("min", "max"))
        for end, given, ticks, bounded in (
            ("min", lowest, 2, 2 * tick_ms if highest == -1 else min(2 * tick_ms, highest)),
            ("max", highest, 20, max(20 * tick_ms, lowest)),
        ):
            source, key = f"{end}SessionTimeout", f"sessions.timeout_ms_{end}"
            if given != -1:
                self._carry(source, key, given)
            elif bounded == ticks * tick_ms:
                self._carry(f"{source} ({ticks} times tickTime)", key, bounded)
            else:  # Current ZooKeeper refuses this file. Let the default follow the other limit.
                self._carry(source, key, bounded)

    def _schemes(self) -> None:
        zoo, settings = self._zoo, self._settings
        source = "DigestAuthenticationProvider.digestAlg"
        if zoo.text(source):
            # Reject an unsupported algorithm: with a substitute, no password would match existing
            # ACLs.
            try:
                name = zoo.choice(source, "sha1", "sha-1", "sha", "sha256", "sha-256", "sha3-256")
            except ConfigError as error:
                raise ConfigError(
                    f"{error}: translate a copy without this line. No password will then match an"
                    " existing digest ACL or superDigest, so replace those. SASL and certificate"
                    " logins are not affected"
                ) from error
            aliases = {"sha": "sha1", "sha-1": "sha1", "sha-256": "sha256"}
            settings["zookeeper.digest_algorithm"] = aliases.get(name, name)
        if names := zoo.text("ensembleAuthName"):
            settings["zookeeper.ensemble_names"] = names
        if zoo.switch("allowSaslFailedClients"):
            settings["zookeeper.allow_sasl_failed_clients"] = True

    def _limits(self) -> None:
        zoo, settings = self._zoo, self._settings
        total, each = "limits.connections_max", "limits.connections_per_address_max"
        per_address = zoo.number("maxClientCnxns")
        if zoo.number("maxCnxns") > 0:
            self._carry("maxCnxns", total, zoo.number("maxCnxns"))
        elif per_address > OPTIONS[total].default:
            self._carry("maxClientCnxns", total, per_address)
        ceiling = settings.get(total, OPTIONS[total].default)
        if per_address > 0 or total in settings:
            settings[each] = min(per_address, ceiling) if per_address > 0 else ceiling
        for source in ("maxCnxns", "maxClientCnxns"):
            if zoo.number(source, 1) <= 0:
                self._omitted[source] = f"connections are always limited: {total} is {ceiling}"
        for source, key in (
            ("jute.maxbuffer", "zookeeper.request_bytes_max"),
            ("znode.container.checkIntervalMs", "tree.reap_interval_ms"),
        ):
            if zoo.text(source):
                self._carry(source, key, zoo.number(source))
        if zoo.number("jute.maxbuffer") > VALUE_BYTES_MAX:
            self._notes.append(
                f"a znode's value can have at most {show_bytes(VALUE_BYTES_MAX)}, which is less"
                " than jute.maxbuffer allows"
            )

    def _kerberos(self) -> None:
        zoo, settings = self._zoo, self._settings
        for part in ("Host", "Realm"):
            # Accept only the exact word "true", as ZooKeeper does, so that a principal maps to the
            # same user name as before.
            source = f"kerberos.remove{part}FromPrincipal"
            if zoo.text(source) == "true":
                settings[f"auth.kerberos_remove_{part.lower()}"] = True
            elif zoo.text(source, "false").lower() != "false":
                self._omitted[source] = "ZooKeeper takes any value but the exact word true as false"
        if rules := zoo.text("security.auth_to_local"):
            settings["auth.kerberos_rules"] = rules
            if zoo.entries["security.auth_to_local"].lost_backslash:
                self._notes.append(
                    "single backslashes in security.auth_to_local were dropped, as in ZooKeeper:"
                    " double them if the rules were copied from a Java flag"
                )
        if self._local.keytab:
            settings["auth.keytab"] = self._local.keytab
            self._notes.append(
                f"Kerberos needs coord[kerberos], and coord's user must be able to read"
                f" {self._local.keytab}"
            )
        if self._local.keytab or self._may_use_sasl_unseen():
            settings["auth.kerberos_require_account"] = False

    def _may_use_sasl_unseen(self) -> bool:
        """Whether zoo.cfg mentions SASL, and there is no JAAS file to name the mechanism."""
        return self._local.keytab is None and (
            "sasl" in required_schemes(self._zoo)
            or any(
                key.startswith(_SASL_KEYS) or entry.value.endswith("SASLAuthenticationProvider")
                for key, entry in self._zoo.entries.items()
            )
        )

    def _features(self) -> None:
        zoo, settings = self._zoo, self._settings
        for source, key in (
            ("reconfigEnabled", "zookeeper.reconfig"),
            ("readonlymode.enabled", "zookeeper.read_only"),
        ):
            if zoo.switch(source):
                settings[key] = True

    def _logins(self) -> None:
        local, schemes = self._local, required_schemes(self._zoo)
        if local.has_users:
            self._notes.append(
                "the JAAS file has DIGEST-MD5 users: pass --jaas to the import as well, which"
                " creates them. Otherwise their clients cannot log in, and lose their sessions"
            )
        elif self._may_use_sasl_unseen():
            self._notes.append(
                "no JAAS file was read: if clients use Kerberos, pass --jaas here. If they use"
                " DIGEST-MD5, pass --jaas to the import, which creates their users"
            )
        if local.has_users and self._zoo.text("sasl.serverconfig", "Server") != "Server":
            self._notes.append(
                "the import reads only the Server section: give it a copy of the JAAS file in"
                " which the section that sasl.serverconfig names is called Server"
            )
        if schemes:
            self._settings["auth.required"] = True
            # The --admin option of `coord import` works for DIGEST-MD5 users, but not for Kerberos.
            first = "" if local.keytab else "pass `--jaas FILE --admin NAME` to the import, or "
            self._notes.append(
                f"clients must log in: to create the first administrator, {first}run"
                " `coord user add NAME --role admin --hosts unix:DATA_DIR/coord.sock` on a server"
            )
            self._notes += refusals(schemes)
        elif self._zoo.switch("enforce.auth.enabled"):
            self._omitted["enforce.auth.enabled"] = (
                "every client passes the scheme ip, so ZooKeeper requires no login either"
            )

    def _words(self) -> None:
        zoo, settings = self._zoo, self._settings
        words = {word.strip() for word in zoo.text("4lw.commands.whitelist").split(",")} - {""}
        # ZooKeeper enables these words even if the whitelist omits them.
        words |= {"srvr", "isro"} if "zookeeper.read_only" in settings else {"srvr"}
        known = {word.decode() for word in FOUR_LETTER_WORDS}
        if "auth.required" in settings:
            silenced = sorted((known if "*" in words else words & known) - PROBE_WORDS)
            self._notes.append(
                f"four-letter words carry no login, so unlike ZooKeeper, coord will refuse"
                f" {', '.join(silenced)}: replace `zkServer.sh status` with `coord status`, and"
                " monitor /readyz and /metrics"
            )
        if "4lw.commands.whitelist" not in zoo.entries:
            return
        settings["zookeeper.words"] = "*" if "*" in words else sorted(words & known)
        if unknown := sorted(words - known - {"*"}):
            self._omitted["4lw.commands.whitelist"] = f"coord does not have {', '.join(unknown)}"
