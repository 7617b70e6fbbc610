"""The samples of a hub's and a member's records."""

from __future__ import annotations

from msgspec import Struct

from shared.records import federation, identity
from tests.worlds.samples.library import AT

FEDERATION: tuple[Struct, ...] = (
    federation.Cell(
        id="cell-1",
        name="rome",
        cell_id="r00002",
        created_at=AT,
        updated_at=AT,
        endpoints=("https://rome.example.com:8443",),
        ca="PEM",
        labels={"region": "eu"},
        at_most=identity.Role.VIEWER,
        state=federation.CellState.JOINED,
        is_hub=True,
        release="0.7.0",
        directory=federation.DirectoryNumber(2, 7),
        behind_since=AT,
        problem="no answer",
        withheld={"user-1": {"": identity.Role.VIEWER}},
        secret=b"s",
        key_id="k1",
    ),
    federation.DirectoryNumber(2, 7),
    federation.HubKey(id="hub-key", public=b"p", private=b"s", key_id="k1"),
    federation.CellToken(
        id="join-token",
        sha256="00",
        at_most=identity.Role.VIEWER,
        same={"web": "tenant-1"},
        expires_at=AT,
    ),
    federation.Membership(
        id="membership",
        cell="cell-1",
        name="rome",
        labels={"region": "eu"},
        hub_cell_id="be0001",
        hub_name="berlin",
        public=b"p",
        at_most=identity.Role.VIEWER,
        same={"web": "tenant-1"},
        created_at=AT,
        directory=federation.DirectoryNumber(2, 7),
        directory_at=AT,
        leaving=True,
        trusted_cas="00",
    ),
    federation.HubCopy(
        id="user-2",
        local="user-1",
        digest="00",
        enabled=True,
        enabled_in=1,
        disabled_here=True,
        roles={"": identity.Role.VIEWER},
        ended_in={"": 1},
        is_held=True,
        providers="00",
    ),
)
