"""Answers the questions that precede a migration, for a simulated source or destination."""

from __future__ import annotations

from agent.hypervisor.port import (
    DomainDefinition,
)
from agent.simulated.lifecycle import check_parts
from agent.simulated.node import SimulatedNodeState
from shared.errors import (
    FieldError,
)
from shared.messages.protocol import DestinationLayout
from shared.messages.queries import DestinationQuestion, SourceCheck


def check_source(state: SimulatedNodeState, name: str) -> SourceCheck:
    domain = state.domains[name]
    blockers = []
    if not domain.is_active():
        blockers.append(FieldError("", "not_running", "its domain is not running"))
    elif domain.migration is not None:
        blockers.append(FieldError("", "job_active", "libvirt runs a job on its domain"))
    return SourceCheck(
        blockers=tuple(blockers),
        machine=state.facts.machine_types[0],
        virtualization=domain.virtualization,
    )


def check_destination(
    state: SimulatedNodeState, name: str, question: DestinationQuestion
) -> tuple[FieldError, ...]:
    blockers = []
    if question.machine and question.machine not in state.facts.machine_types:
        blockers.append(FieldError("", "machine_type", f"no {question.machine!r} here"))
    here = state.domains.get(name)
    if here is not None and (here.is_active() or here.vm_id is None):
        blockers.append(FieldError("", "name_taken", f"a domain {name!r} exists here"))
    for other in state.domains.values():
        if other.uuid == question.domain_uuid and other.name != name:
            blockers.append(FieldError("", "uuid_taken", f"{other.name!r} has its UUID"))
    blockers += state.storage.check_arrival(question)
    return tuple(blockers)


def layout(state: SimulatedNodeState, definition: DomainDefinition) -> DestinationLayout:
    check_parts(state, definition)
    spec = definition.spec
    return DestinationLayout(
        kernel_path=spec.boot.kernel,
        initrd_path=spec.boot.initrd,
        disk_paths=tuple(file.name for file in definition.volumes()),
        bridges=tuple(nic.network for nic in spec.nics),
        console_log_path=definition.name,
        seed_path=definition.name if definition.seeded else None,
        cdrom_paths=tuple(drive.pinned for drive in spec.cdroms),
    )
