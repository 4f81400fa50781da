"""The fuzz targets by name: (target, function that returns its seed inputs)."""

from __future__ import annotations

from tests.system.fuzz import disk, wire

TARGETS = {
    "native": (wire.native, wire.native_seeds),
    "native-client": (wire.native_client, wire.native_client_seeds),
    "zookeeper": (wire.zookeeper, wire.zookeeper_seeds),
    "sasl": (wire.sasl_digest, wire.sasl_seeds),
    "peer": (wire.peer, wire.peer_seeds),
    "redo": (disk.redo, disk.redo_seeds),
    "snapshot": (disk.snapshot, disk.snapshot_seeds),
    "snapshot-image": (disk.snapshot_image, disk.snapshot_image_seeds),
}
