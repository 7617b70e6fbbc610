"""Tests that every record and message written by an earlier release can still be read."""

from __future__ import annotations

import inspect
import sys
from pathlib import Path

import msgspec
import pytest
from msgspec import NODEFAULT, Struct
from msgspec.structs import fields

from controlplane.commands.cluster import record_copy
from controlplane.sessions import peer_messages
from controlplane.state.record_kinds import OTHERS, RESOURCES
from shared import model
from shared.messages import consoles, deleted, protocol, queries, record_copies, telemetry
from shared.parts import deletion, guests
from shared.records import (
    cluster,
    coordination,
    history_entries,
    idempotency,
    ledger,
    recommendations,
)
from shared.runtime.codec import unpack
from tests.source_tree import ROOT
from tests.worlds.samples.records import SAMPLES
from tests.worlds.shared.released_samples import is_part_of, plain

RELEASES = ROOT / "tests" / "data" / "samples"
# Parts of other Structs, or never sent or stored on their own.
INSIDE_OTHERS = frozenset(
    {"Record", "Term", "BootSpec", "DiskSpec", "NicSpec", "GroupRule", "PlacementSpec", "HaSpec"}
    | {"GroupStatus", "GroupTimes", "GroupVersion", "Scaling"}
    | {"Artifact", "CloudStatus", "InstanceType", "Orphan", "Spent", "UnconfirmedCreation"}
    | {"Increment", "Judgement"}
    | {"EventRuleStatus", "Exemption", "RuleLogEntry"}
    | {"MigrationSpec", "VmSpec", "Condition", "GuestRequest", "Attempt", "Problem", "VmStatus"}
    | {"CpuFacts", "NumaCell", "PoolFacts", "VersionFacts", "Inventory", "OperationStep", "Sample"}
    | {"MigrationFacts", "DestinationLayout", "MigrationTarget", "FilesOffer", "MigrationOrder"}
    | {"MigrationReport", "AgentList", "Sighting", "DisksBefore", "ForeignLoad"}
    | {"Blueprint", "Choices", "Unwatched"}
    | {"OtherDomain", "StandbyCopy", "StandbyDisk"}
    | {"ImageOrder", "Seed", "SealedCopy", "KeptFiles", "Deletion", "VmOrigin"}
    | {"GuestFacts", "GuestInterface", "GuestFilesystem"}
    | {"Totp", "Account", "ConsolePass"}
    | {"ProviderLogin", "SignedOn", "Trust", "Directory", "GroupRole", "Person"}
    | {"Backup", "BackupFailure", "Verification", "Keep", "Schedule"}
    | {"Holding", "PoolRoom", "NodeCapacity", "Line", "Gap", "Day", "Closing"}
    | {"Seen", "Dismissal", "Premise", "AddedNic", "SpanExport"}
    | {"Position", "Subscription", "ReceiverOutage", "FailedDelivery", "ScheduleRun"}
)
MODULES = (
    history_entries,
    *(model, cluster, idempotency, coordination, deletion, guests),
    *(protocol, queries, telemetry, consoles, deleted, peer_messages),
    *(ledger, recommendations, record_copies, record_copy),
    *{sys.modules[kind.__module__] for kind in RESOURCES},
)
KINDS = {type(sample).__name__: type(sample) for sample in SAMPLES}
# Files of samples bear the name that a kind had when it was first written.
FIRST_NAMES = {
    "FilesKept": "RetainedFiles",
    "Submit": "ForwardedCommand",
    "Submitted": "CommandResult",
}


def released() -> list[Path]:
    return sorted(RELEASES.glob("*/*.msgpack"))


def test_there_is_a_sample_of_everything_that_is_stored_or_sent() -> None:
    defined = {
        name
        for module in MODULES
        for name, kind in vars(module).items()
        if inspect.isclass(kind) and issubclass(kind, Struct) and kind.__module__ == module.__name__
    } | {kind.__name__ for kind in OTHERS}

    missing = defined - INSIDE_OTHERS - set(KINDS)
    assert not missing, f"add a sample of {missing} to SAMPLES in tests/worlds/samples/records.py"
    assert set(KINDS) <= defined


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda sample: type(sample).__name__)
def test_a_sample_leaves_no_field_at_its_default(sample: Struct) -> None:
    at_default = [
        field.name
        for field in fields(sample)
        if field.default is not NODEFAULT and getattr(sample, field.name) == field.default
    ]

    # It has one value only, so far.
    assert set(at_default) <= {"protocol"}


@pytest.mark.parametrize("path", released(), ids=lambda path: f"{path.parent.name}-{path.stem}")
def test_sample_written_by_a_release_reads_back_with_its_values(path: Path) -> None:
    kind = KINDS[FIRST_NAMES.get(path.stem, path.stem)]
    sample = next(sample for sample in SAMPLES if type(sample) is kind)
    written = path.read_bytes()

    read = unpack(written, kind)

    assert is_part_of(msgspec.msgpack.decode(written), plain(read))
    assert is_part_of(msgspec.msgpack.decode(written), plain(sample))


def test_a_lost_or_changed_field_is_seen() -> None:
    assert is_part_of({"a": [1, {"b": 2}]}, {"a": [1, {"b": 2, "c": 3}], "d": 4})
    assert not is_part_of({"a": 1}, {})
    assert not is_part_of({"a": [{"b": 2}]}, {"a": [{"b": 3}]})
    assert not is_part_of([1], [1, 2])
