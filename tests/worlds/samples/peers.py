"""The samples of peers, and of migrations between clusters."""

from __future__ import annotations

from msgspec import Struct

from shared.journals import peers as journals
from shared.messages.protocol import ForeignNode
from shared.parts.attachments import PoolFile, Port
from shared.records.peering import peers
from tests.worlds.samples.library import AT

COUNTERPART = journals.Counterpart(operation="op-2", peer="rome", cell="r00002", vm="vm-2")
DEPARTED = journals.Departed(COUNTERPART, 3)
TRANSIT = journals.Transit(
    stage=journals.TransitStage.MIGRATED,
    other=COUNTERPART,
    since=AT,
    was_running=True,
    request=4,
    persisted_on="node-1",
    arrival=journals.Arrival(
        series="standby-series-2",
        source_epoch=3,
        node="node-1",
        copy="copy-1",
        volumes=(
            journals.MovedVolume(disk="data", name="shop", protected=True, source_id="volume-2"),
        ),
        protected=True,
        is_void=True,
        uuid="00000000-0000-0000-0000-000000000002",
    ),
    given_up=journals.GivenUp(
        name="web-1",
        uuid="00000000-0000-0000-0000-000000000002",
        ports=(Port(network="lan", mac="52:54:00:00:00:02"),),
        volumes={"volume-1": "shop"},
    ),
)
_LINK = peers.PeerLink(
    cell="r00002",
    endpoints=("https://rome.example.com:8443",),
    ca="PEM",
    secret=b"s",
    key_id="k1",
    networks={"lan": "prod"},
    pools={"fast": "ssd"},
    problem="no answer",
    failing_since=AT,
)
_GRANT = peers.PeerGrant(tenants=("tenant-1",), cell="r00002", sha256="00", trusted_cas="01")
_TOKEN = peers.PeerToken(sha256="02", tenants=("tenant-1",), expires_at=AT, epoch=3, is_used=True)
_FILE = peers.CapturedFile("root", PoolFile(pool="default", name="peer-1.qcow2"), "it is the first")
_CAPTURE = peers.Capture(
    copy="copy-1", node="node-1", at_rest=True, generation=7, change=2, tpm=1, files=(_FILE,)
)

PEERS: tuple[Struct, ...] = (
    *(_LINK, _GRANT, _TOKEN, _FILE, _CAPTURE),
    ForeignNode("spiffe://r00002/agent/kvm1", "PEM"),
    peers.Peer(
        id="peer-1",
        name="rome",
        created_at=AT,
        updated_at=AT,
        link=_LINK,
        grant=_GRANT,
        token=_TOKEN,
    ),
    peers.Departure(
        id="departure-r00002-op-2",
        vm="vm-1",
        to=COUNTERPART,
        epoch=3,
        created_at=AT,
        heard_at=AT,
        machine="03",
        decision=peers.Decision.MIGRATED,
        why="the peer was removed",
        reclaimed=True,
        named=("copy-1",),
        base=_CAPTURE,
        capture=_CAPTURE,
        handover="handover-1",
        uses_earlier_copy=True,
        ran_in="boot-1",
        ran_twice=True,
    ),
    peers.Replication(
        id="replication-vm-1",
        base=_CAPTURE,
        capture=_CAPTURE,
        named=("copy-1",),
        is_spread=True,
        found=COUNTERPART,
    ),
)
