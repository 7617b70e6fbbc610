"""Planted bugs of changes of running guests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from agent.definition import definition_of
from agent.hypervisor.port import DomainDefinition
from agent.vm import starts
from agent.vm.live_changes import LiveChanges
from controlplane.commands.live.changes import with_live_report
from controlplane.commands.network import virtual_ips
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm import nics, reports
from shared.messages.protocol import Desired, VmReport
from shared.model import Vm
from shared.parts.live.changes import LiveChange, LiveHardware


@contextmanager
def memory_is_plugged_twice() -> Iterator[None]:
    """Each process of the agent adds a growth to the size that it finds when it first sees it."""
    act, sizes, processes = LiveChanges._act, dict[object, int](), dict[object, LiveChanges]()

    async def add(
        self: LiveChanges, desired: Desired, change: LiveChange, progress: Any, has: LiveHardware
    ) -> None:
        key = (desired.vm_id, change.number)
        before_mib = sizes.setdefault(key, has.memory_mib)
        if processes.setdefault(key, self) is not self:
            has = replace(has, memory_mib=before_mib)
        await act(self, desired, change, progress, has)

    with patch.object(LiveChanges, "_act", add):
        yield


@contextmanager
def address_is_freed_too_early() -> Iterator[None]:
    """The leader takes a NIC for gone once its node has asked the guest to release it."""

    def observe(transaction: Transaction, vm: Vm, report: VmReport, by: Author) -> Vm:
        report = replace(report, released_nics=vm.leaving_nics)
        return with_live_report(transaction, vm, report, by)

    with patch.object(reports, "with_live_report", observe):
        yield


@contextmanager
def link_is_up_after_an_ha_restart() -> Iterator[None]:
    """Only the boot in which a VM first ran knows the states of its links."""
    boots: dict[str, str] = {}

    def define(desired: Desired, generation: int) -> DomainDefinition:
        if boots.setdefault(desired.vm_id, desired.boot_id) != desired.boot_id:
            nics = tuple(replace(nic, link="up") for nic in desired.spec.nics)
            desired = replace(desired, spec=replace(desired.spec, nics=nics))
        return definition_of(desired, generation)

    with patch.object(starts, "definition_of", define):
        yield


@contextmanager
def virtual_ip_is_given_to_two_tenants() -> Iterator[None]:
    """Whoever asks for a virtual IP is taken for the tenant that has it."""
    why_taken = virtual_ips._why_taken

    def ask(records: Any, tenant: str, network: Any, address: str) -> str:
        users = records.vms_with_virtual_ip(network.key, address)
        return why_taken(records, users[0].tenant if users else tenant, network, address)

    with patch.object(virtual_ips, "_why_taken", ask):
        yield


@contextmanager
def virtual_ip_is_freed_too_early() -> Iterator[None]:
    """A virtual IP is free as soon as its NIC's record lacks it."""
    change = nics._with_virtual_ips

    def forget(*arguments: Any) -> Vm:
        return virtual_ips.without_leaving_ips(change(*arguments))

    with patch.object(nics, "_with_virtual_ips", forget):
        yield
