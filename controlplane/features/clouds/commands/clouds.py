"""Creates, changes and deletes clouds, and records whether their providers answer."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.library import change_named, delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, TOPOLOGY_LEVEL, KnowsCluster, require_level
from controlplane.features.clouds.mapping import OWNED
from controlplane.state.cluster_state import name_of
from shared.derived.problems import named
from shared.errors import FieldError, InUse, StateConflict, ValidationFailed
from shared.model import DEFAULT_TENANT
from shared.records.clouds import (
    ARTIFACTS_MAX,
    CLOUDS_MAX,
    MAPPINGS_MAX,
    Cloud,
    CloudStatus,
    InstanceType,
)
from shared.records.imports import ImportSource

V = TypeVar("V")


def check_cloud_level(records: KnowsCluster) -> None:
    require_level(records, TOPOLOGY_LEVEL, "clouds")


def check_writable(cloud: Cloud) -> None:
    if cloud.read_only:
        raise StateConflict(
            f"cloud {cloud.name} is read-only, as every cloud is after a cluster restore: if no "
            f"other control plane manages it, run novacron cloud set {cloud.name} --read-only off"
        )


def check_transferable(cloud: Cloud) -> None:
    """Raise StateConflict unless a transfer may create snapshots and images at a cloud."""
    check_writable(cloud)
    if len(cloud.artifacts) >= ARTIFACTS_MAX:
        raise StateConflict(
            f"cloud {cloud.name} has {ARTIFACTS_MAX} snapshots and images of transfers, the "
            "maximum: wait for other transfers, or see novacron doctor"
        )


class CreateCloud(Struct, frozen=True, kw_only=True, tag="create_cloud"):
    """Returns the cloud's id. Raises NameTaken, StateConflict, UpgradeUnfinished."""

    cloud: Cloud
    by: Author

    def decide(self, transaction: Transaction) -> str:
        check_cloud_level(transaction)
        new, others = self.cloud, list(transaction.all_of(Cloud))
        for other in others:
            is_same = (other.url, other.region, other.account) == (new.url, new.region, new.account)
            if is_same and other.name != new.name:
                raise StateConflict(f"this account and region are already cloud {other.name}")
        if len(others) >= CLOUDS_MAX:
            raise StateConflict(f"a cluster can have at most {CLOUDS_MAX} clouds")
        return make_named(transaction, new, self.by)


class ChangeCloud(Struct, frozen=True, kw_only=True, tag="change_cloud"):
    """Merges changes into a cloud, and returns its id; None removes an entry.

    Raises NotFound, UpgradeUnfinished, ValidationFailed.
    """

    cloud_id: str
    by: Author
    key_id: str = ""
    secret: bytes = b""
    read_only: bool | None = None
    images: dict[str, str | None] = {}
    flavors: dict[str, InstanceType | None] = {}
    networks: dict[str, str | None] = {}
    limits: dict[str, str | None] = {}
    clear_unconfirmed: tuple[str, ...] = ()

    def decide(self, transaction: Transaction) -> str:
        cloud = transaction.resource(Cloud, self.cloud_id)
        is_diskless = any(kind and kind.root_gib is None for kind in self.flavors.values())
        if is_diskless and cloud.provider == "openstack":
            require_level(transaction, REVIEW_LEVEL, "an OpenStack flavor without a disk")
        cloud = replace(
            cloud,
            key_id=self.key_id or cloud.key_id,
            secret=self.secret or cloud.secret,
            read_only=cloud.read_only if self.read_only is None else self.read_only,
            images=_merged("images", cloud.images, self.images),
            flavors=_merged("flavors", cloud.flavors, self.flavors),
            networks=_merged("networks", cloud.networks, self.networks),
            limits=_merged("limits", cloud.limits, self.limits),
            unconfirmed=tuple(
                creation
                for creation in cloud.unconfirmed
                if creation.holding.id not in self.clear_unconfirmed
            ),
        )
        owners = dict(cloud.owners)
        for word, changes in (("image", self.images), ("network", self.networks)):
            for name, target in changes.items():
                owners[f"{word}:{name}"] = _owner_of(transaction, word, name) if target else ""
        owners = {key: owner for key, owner in owners.items() if owner}
        return change_named(transaction, "cloud", replace(cloud, owners=owners), self.by)


def _owner_of(transaction: Transaction, word: str, name: str) -> str:
    """Return the tenant of the record that a mapping means: the cluster's, the default tenant's,
    or else the oldest. It is recorded, so that no tenant can take the name later.
    """
    found = ((*name_of(record), record.id) for record in transaction.all_of(OWNED[word]))
    ranks = [(bool(t), t != DEFAULT_TENANT, key, t) for _, t, own, key in found if own == name]
    return min(ranks)[-1] if ranks else ""


def _merged(name: str, old: Mapping[str, V], changes: Mapping[str, V | None]) -> dict[str, V]:
    merged = {key: value for key, value in {**old, **changes}.items() if value is not None}
    if len(merged) > MAPPINGS_MAX:
        message = f"must have at most {MAPPINGS_MAX} entries"
        raise ValidationFailed((FieldError(f"/{name}", "too_long", message),))
    return dict(sorted(merged.items()))


class DeleteCloud(Struct, frozen=True, kw_only=True, tag="delete_cloud"):
    """Forgets a cloud and its credentials. Returns its id. Raises NotFound, InUse."""

    cloud_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        cloud = transaction.resource(Cloud, self.cloud_id)
        if names := [vm.name for vm in transaction.vms_at(cloud.id)]:
            raise InUse(
                f"cloud {cloud.name} still has {named('VMs', names)}: delete them, or release "
                "them to keep their instances"
            )
        sources = transaction.all_of(ImportSource)
        if source := next((one for one in sources if one.cloud_name == cloud.name), None):
            raise InUse(
                f"cloud {cloud.name} is import source {source.name!r}: remove that first (novacron "
                f"import source rm {source.name})"
            )
        if cloud.artifacts and not cloud.read_only:
            raise InUse(
                f"cloud {cloud.name} still has {len(cloud.artifacts)} snapshots or images of "
                "transfers: wait until they are deleted, or leave them at the provider (novacron "
                f"cloud set {cloud.name} --read-only on)"
            )
        return delete_named(transaction, cloud, self.by)


class NoteCloud(Struct, frozen=True, kw_only=True):
    cloud_id: str
    status: CloudStatus

    def decide(self, transaction: Transaction) -> None:
        cloud = transaction.find(Cloud, self.cloud_id)
        if cloud is not None and cloud.status != self.status:
            transaction.put(replace(cloud, status=self.status))
