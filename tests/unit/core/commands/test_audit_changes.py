"""Tests what audit records say about a change: the changed fields, bounded, and no secret."""

from __future__ import annotations

import re
import typing
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.audit_changes import (
    CHANGES_MAX,
    HIDDEN,
    SECRET,
    VALUE_CHARS_MAX,
    describe,
)
from controlplane.commands.preconditions import Conditional
from controlplane.commands.transaction import Author, Command
from controlplane.commands.vm.vm_patch import ChangeVm, VmPatch
from controlplane.commands.vm.vms import CreateVm
from controlplane.state.cluster_state import ClusterState
from shared.model import Record
from shared.parts.audit import FieldChange
from shared.records.admission import Admission, JoinToken
from shared.records.cluster import Cluster
from shared.records.history_entries import AuditRecord
from shared.records.identity import ApiKey, LoginLink, ServiceAccount, Session, SigningKey, User
from shared.runtime.codec import to_json
from tests.worlds.core.world import BORN, CELL, CoreWorld, spec
from tests.worlds.samples.records import SAMPLES
from tests.worlds.samples.vm import VM

SUSPICIOUS = re.compile(
    "pass|secret|sha|token|private|key|hash|digest|sealed|recovery|salt|^terminal"
)
# Names that look like secrets and are none.
HARMLESS = frozenset({"shared", "ssh_keys", "api_keys", "public_key", "key_id", "api_key"})
# The name of a node's taint.
HARMLESS |= {"key"}
# A guest's boot entries.
HARMLESS |= {"uefi_variables"}
# The public key of an import source.
HARMLESS |= {"host_key"}
# The public keys of an issuer, and two limits.
HARMLESS |= {"keys", "key_days", "wrong_passwords"}
# That of the ledger's newest file.
HARMLESS |= {"digest"}
# The public certificate.
HARMLESS |= {"chain"}
# A user's consent to share an image, and the packed template that a capture will create.
HARMLESS |= {"may_share", "template"}
# A tenant's consent to KSM.
HARMLESS |= {"share_memory"}
# The date of a recovery plan's last passed test.
HARMLESS |= {"passed_at"}
# The number of the newest tenant key that a backup has.
HARMLESS |= {"backed_up_keys"}
# Here any text may be a secret, so each field is either listed as one or here.
CREDENTIALS = (ApiKey, JoinToken, Admission, User, ServiceAccount, Session, LoginLink, SigningKey)
OPEN = frozenset(
    {"id", "name", "description", "principal", "role", "roles", "owner", "tenant", "scopes"}
    | {"address", "addresses", "user", "api_key", "key_id", "credential"}
    | {"nodes", "vault", "reason", "serials", "created_by", "used_by"}
    | {"provider", "subject", "groups", "names", "places", "sub", "sid", "trust", "claims"}
    | {"granted_in", "hub_id"}
)
BY = Author("ann", "req-9", "user-ann", "192.0.2.7")


def fields_below(kind: Any, seen: set[Any]) -> Iterator[tuple[str, Any]]:
    """Yield the name and type of every field in a Struct, and in all Structs that it contains."""
    for part in typing.get_args(kind):
        yield from fields_below(part, seen)
    if isinstance(kind, type) and issubclass(kind, Struct) and kind not in seen:
        seen.add(kind)
        for field in msgspec.structs.fields(kind):
            yield field.name, field.type
            yield from fields_below(field.type, seen)


def test_the_list_of_secrets_covers_every_record() -> None:
    seen: set[Any] = set()
    kinds = ClusterState()._tables
    found = [field for kind in kinds for field in fields_below(kind, seen)]
    suspicious = {
        name for name, kind in found if "bytes" in str(kind).split("_") or SUSPICIOUS.search(name)
    } | {name for name, kind in found if kind is bytes}

    texts = {
        name
        for kind in CREDENTIALS
        for name, field in fields_below(kind, set())
        if "str" in str(field) or "bytes" in str(field)
    }
    assert "password" in suspicious
    assert (suspicious - HARMLESS) | (texts - OPEN) == SECRET


@pytest.mark.parametrize(
    "record",
    [sample for sample in SAMPLES if isinstance(sample, Record)],
    ids=lambda record: type(record).__name__,
)
def test_no_secret_of_a_record_is_recorded(record: Record) -> None:
    text = to_json(describe([(None, record), (record, None)], record.id)).decode()
    for value in secrets_in(record):
        assert value not in text


def secrets_in(value: Any) -> Iterator[str]:
    if isinstance(value, Struct):
        for name in value.__struct_fields__:
            part = getattr(value, name)
            if name in SECRET and isinstance(part, str) and len(part) > 3:
                yield part
            yield from secrets_in(part)
    elif isinstance(value, tuple):
        for part in value:
            yield from secrets_in(part)


def test_only_changed_fields_are_described() -> None:
    after = replace(VM, spec=replace(VM.spec, vcpus=7), labels={"a": "b"}, updated_at=BORN)
    assert describe([(VM, after)], VM.id) == (
        FieldChange(object=VM.id, field="labels", before=VM.labels, after={"a": "b"}),
        FieldChange(object=VM.id, field="spec.vcpus", before=VM.spec.vcpus, after=7),
    )
    assert describe([(VM, VM)], VM.id) == ()


def test_a_tenant_reads_nothing_about_others() -> None:
    """One command may change objects of several owners, such as a node and a VM there."""
    vms = [VM, *(replace(VM, id=f"vm-{each}", tenant=each) for each in ("acme", "other"))]
    pairs = [(vm, replace(vm, labels={})) for vm in vms]
    assert {each.object for each in describe(pairs, VM.id, "acme")} == {"vm-acme", VM.id}
    assert {each.object for each in describe(pairs, VM.id)} == {"vm-acme", "vm-other", VM.id}


def test_a_description_is_bounded() -> None:
    many = {f"label-{number}": "x" * 60 for number in range(60)}
    pairs = [(None, replace(VM, id=f"vm-{number}", labels=many)) for number in range(9)]
    found = describe(pairs, "vm-5")
    assert len(found) == CHANGES_MAX
    assert found[0].object == "vm-5"
    assert all(len(str(each.after)) <= VALUE_CHARS_MAX + 1 for each in found)


def conditional(world: CoreWorld, command: Command[Any]) -> AuditRecord:
    """Apply a command as a client's request, and return its audit record."""
    before = world.state.last_seq
    world.apply(Conditional(command=command))
    (found,) = (
        entry
        for seq, entry in world.state.history.items()
        if seq > before and isinstance(entry, AuditRecord)
    )
    return found


def test_a_request_is_recorded_with_its_sender_and_its_effect() -> None:
    world = CoreWorld()
    create = CreateVm(name="web", tenant="default", labels={}, spec=spec(vcpus=2), by=BY)
    created = conditional(world, create)
    assert (created.by, created.account, created.address) == ("ann", "user-ann", "192.0.2.7")
    shown = {each.field: each.after for each in created.changes if each.object == created.object}
    assert (shown["name"], shown["spec.vcpus"]) == ("web", 2)

    change = ChangeVm(vm_id=created.object, patch=VmPatch(labels={"tier": "gold"}), by=BY)
    changed = conditional(world, change)
    assert changed.changes == (
        FieldChange(object=created.object, field="labels", before={}, after={"tier": "gold"}),
    )


def test_an_older_release_gets_nothing_that_it_would_drop() -> None:
    world = CoreWorld()
    world.state.put(Cluster(id="cluster-1", cell=CELL, schema_level=3, created_at=BORN), 1)
    create = CreateVm(name="web", tenant="default", labels={}, spec=spec(), by=BY)
    record = conditional(world, create)
    assert (record.account, record.address, record.changes) == ("", "", ())
    assert (record.number, record.link, world.audit) == (0, b"", None)


def test_a_new_password_is_recorded_without_its_value() -> None:
    user = next(each for each in SAMPLES if type(each).__name__ == "User")
    assert isinstance(user, Record)
    changed = replace(user, password="$argon2id$other")
    assert [(c.field, c.before, c.after) for c in describe([(user, changed)], user.id)] == [
        ("password", HIDDEN, HIDDEN)
    ]
