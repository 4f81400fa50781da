"""Three real nodes with a shared manual clock, and links without delay."""

from __future__ import annotations

import random
from functools import partial

from coord.model.features import FEATURE_LEVEL
from coord.node.no_host import NoHost
from coord.node.node import Node
from coord.node.peers.hello import PROCESS_BYTES, Hello
from coord.node.settings import NodeSettings
from coord.raft import Member, MemberRole, Membership, NodeId, RaftConfig
from coord.store.apply.applied import ApplyLimits
from coord.store.memory_store import SimDisk, open_memory_store
from coord.store.store import StoreOptions
from tests.support.node.single import Hands, Peer

CLUSTER = b"c" * 16


class Server(NoHost):
    """One server of a ``Trio``. It acts as its node's transport, log writer and host."""

    def __init__(self, trio, number, seed=None):
        self.id = NodeId(number)
        self.noise = random.Random(seed or number)
        self.disk = SimDisk()
        limits = ApplyLimits(feature_level=trio.level)
        self.store = open_memory_store(
            self.disk, StoreOptions(self.id, self.noise.randbytes, limits)
        )
        self.run = trio.run
        self.drops = ()
        """The types of messages that it fails to send."""
        self._trio = trio
        self.sync_ms = 0
        """How long a log write takes. Writes that arrive meanwhile share the next sync."""
        self._disk_works = True
        self._queued, self._syncing, self._is_synced = [], [], False

    def boot(self, membership, settings):
        """Build and start the node. Without a membership, it joins with no data."""
        hands, store = self._trio.hands, self.store
        if membership is None:
            store.join(CLUSTER)
        else:
            store.bootstrap(CLUSTER, membership)
        store.attach(hands.call_soon, self)
        config = RaftConfig(self.id, store.incarnation)
        self.node = Node(
            NodeSettings(
                config, feature_level=self._trio.level, **{"trust_loopback": True, **settings}
            ),
            store,
            hands,
            hands,
            self,
            self,
            self.noise.randbytes,
            self.noise.randrange,
            self._trio.failures.append,
            host=self,
        )
        self.node.start()

    def hello(self):
        """The handshake that this server sends to a peer."""
        process = bytes(PROCESS_BYTES)
        more = {"cluster_id": CLUSTER, "empty": False, "feature_level": self._trio.level}
        return Hello(self.id, self.store.incarnation, process, **more).as_dict()

    def client(self, timeout_ms=10_000):
        """A connected client with a session."""
        peer = Peer(self)
        peer.handshake = peer.connect(timeout_ms=timeout_ms)
        assert peer.handshake.code == 0
        return peer

    def stop_applying(self):
        """Keep replicating, but apply nothing, as during a long command."""
        self.node.driver.applier.suspend()

    def resume_applying(self):
        """Apply the backlog."""
        self.node.driver.applier.resume()
        self.run()

    received_bytes = 0

    def start(self, handler):
        self.handler = handler

    def set_members(self, _membership):
        pass

    def set_feature_level(self, _level):
        pass

    def reset(self, _peer):
        pass

    def settled(self):
        pass

    def send(self, to, messages):
        receive = self._trio.servers[to - 1].handler.on_messages
        sent = [it for it in messages if not isinstance(it, self.drops)]
        if sent:  # An empty list would be a part of a message, which counts as contact.
            self._trio.hands.call_soon(partial(receive, self.id, self.store.incarnation, sent))
        return True

    def submit(self, write, on_done):
        self._queued.append((write, on_done))
        self._begin_sync()

    def pause_disk(self):
        self._disk_works = False

    def resume_disk(self):
        self._disk_works = True
        if self._is_synced:
            self._end_sync()

    def _begin_sync(self):
        if self._queued and not self._syncing:
            self._syncing, self._queued = self._queued, []
            if self.sync_ms:
                self._trio.hands.call_later(self.sync_ms, self._end_sync)
            else:
                self._trio.hands.call_soon(self._end_sync)

    def _end_sync(self):
        self._is_synced = not self._disk_works
        if self._disk_works:
            synced, self._syncing = self._syncing, []
            self.store.log.write([write for write, _ in synced])
            self._begin_sync()
            for _, on_done in synced:
                on_done(None)

    def close(self):
        pass


class Trio:
    """A cluster that has a leader and has reached the feature level ``level``."""

    level = FEATURE_LEVEL

    def __init__(self, level=FEATURE_LEVEL, *, has_observer=False, **settings):
        self.level = level
        self.hands = Hands()
        self.failures = []
        self.servers = [Server(self, number) for number in (1, 2, 3)]
        members = [Member(it.id, it.store.incarnation) for it in self.servers]
        if has_observer:
            self.servers.append(observer := Server(self, 4))
            members.append(Member(observer.id, observer.store.incarnation, role=MemberRole.LEARNER))
        membership = Membership(tuple(members))
        for server in self.servers:
            server.boot(membership, settings)
        for server in self.servers:
            for other in self.servers:
                if other is not server:
                    server.handler.on_link_up(other.id, other.hello())
        self.pass_ms(2_000)
        assert self.leader.store.machine.feature_level == level

    @property
    def leader(self):
        return next(it for it in self.servers if it.node.raft.is_leader)

    @property
    def follower(self):
        return next(it for it in self.servers if not it.node.raft.is_leader)

    def kill(self, server):
        """Stop a server and close its links."""
        server.node.ticker.stop()
        server.drops = (object,)
        for other in self.servers:
            if other is not server:
                other.handler.on_link_lost(server.id)

    def run(self):
        """Run until nothing is left to do at this moment."""
        while self.hands.soon:
            self.hands.soon.popleft()()
        assert not self.failures

    def pass_ms(self, duration_ms, step_ms=10):
        hands = self.hands
        for _ in range(duration_ms // step_ms):
            self.run()
            hands.now_ms += step_ms
            due = [timer for timer in hands.later if timer[0] <= hands.now_ms]
            hands.later = [timer for timer in hands.later if timer[0] > hands.now_ms]
            for _, _, call, cancelled in sorted(due, key=lambda timer: timer[:2]):
                if not cancelled[0]:
                    call()
        self.run()
