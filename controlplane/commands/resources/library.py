"""Creates, changes and deletes named resources: names are unique, and changes are audited."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.object_names import TENANT_NETWORK
from controlplane.commands.record_view import word_of
from controlplane.commands.resources.shares import forget_share
from controlplane.commands.transaction import Author, Transaction
from controlplane.state.cluster_state import name_of
from controlplane.state.record_kinds import RESOURCES
from shared.errors import NameTaken
from shared.model import Record
from shared.parts.audit import FieldChange
from shared.records.networks import Network

_MOMENTS = ("created_at", "updated_at")


def make_named(transaction: Transaction, record: Record, by: Author) -> str:
    """Put a new record, complete but for its times, and return its id.

    A record without an id gets one. Raises NameTaken.
    """
    record_type, tenant, name = name_of(record)
    existing = transaction.by_name(record_type, name, tenant)
    if existing is not None:
        raise NameTaken(f"the name {name!r} is taken by another {word_of(record_type)}")
    moments = {moment: transaction.now for moment in _MOMENTS if moment in record.__struct_fields__}
    made = replace(record, id=record.id or transaction.new_id(RESOURCES[record_type]), **moments)
    transaction.put(made)
    _record_change(transaction, made, by, "create", "created")
    return made.id


def change_named(
    transaction: Transaction,
    subject: str,
    record: Record,
    by: Author,
    changes: tuple[FieldChange, ...] = (),
) -> str:
    """Put a record that has ``updated_at``, unless it is unchanged, and return its id.

    ``subject`` begins the kinds of its event and audit record; that also gets the ``changes``.
    """
    if record != transaction.find(type(record), record.id):
        moment = {"updated_at": transaction.now}
        transaction.put(replace(record, **moment))
        _, tenant, name = name_of(record)
        transaction.audit(f"{subject}.change", record.id, by, tenant or None, changes=changes)
        transaction.event(f"{subject}.changed", record.id, by, tenant=tenant or None, name=name)
    return record.id


def delete_named(transaction: Transaction, record: Record, by: Author) -> str:
    """Delete a record that nothing needs any more, and return its id."""
    transaction.delete(type(record), record.id)
    forget_share(transaction, record.id)
    _record_change(transaction, record, by, "delete", "deleted")
    return record.id


def _record_change(
    transaction: Transaction, record: Record, by: Author, verb: str, past: str
) -> None:
    kind, tenant, name = name_of(record)
    subject = TENANT_NETWORK if kind is Network and tenant else RESOURCES[kind].replace("-", "_")
    transaction.audit(f"{subject}.{verb}", record.id, by, tenant or None)
    transaction.event(f"{subject}.{past}", record.id, by, tenant=tenant or None, name=name)
