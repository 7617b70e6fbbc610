"""Tells a vault where an import source is, with its password or its cloud's credentials."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.crypto.encryption import Encryptor
from controlplane.crypto.seeds import values_in
from controlplane.features.clouds.secret import account_of
from controlplane.state.cluster_state import ClusterState
from shared.parts.import_sources import SourcePlace
from shared.records.clouds import Cloud
from shared.records.imports import ImportSource


def place_of(state: ClusterState, encryptor: Encryptor | None, source: ImportSource) -> SourcePlace:
    """Raises Unavailable, RecordUnreadable."""
    if (cloud := state.named(Cloud, source.cloud_name)) is not None:
        return replace(place_with(source, ""), cloud=account_of(encryptor, cloud))
    return place_with(source, values_in(state, encryptor, source.login).get("password", ""))


def place_with(source: ImportSource, password: str) -> SourcePlace:
    url, key = source.url, source.host_key
    return SourcePlace(
        source=source.id, url=url, host_key=key, password=password, login=source.login
    )
