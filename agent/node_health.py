"""Finds out whether this node can run guests at all, for the leader and for people.

After libvirt has refused a VM's start, a tiny test guest tells whether the node or the VM is at
fault. A test that cannot be made says nothing about the node.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from agent.hypervisor.port import Hypervisor
from shared.errors import HypervisorError, SwitchUnavailable
from shared.parts.node_faults import NodeFaultKind, ReportedFault
from shared.parts.ovn import OvnFacts
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

# A restart of libvirtd takes 2 to 5 s, and the agent connects again within 5 s of that. So an
# update, which restarts it, is no fault of the node. A libvirtd that hangs counts as unresponsive
# only after another 20 s, by the connection's keepalive.
UNRESPONSIVE_AFTER_S = 15.0 * TIMEOUT_FACTOR
POLL_PERIOD_S = 1.0
# A test takes a third of a second of one CPU. VMs that fail repeatedly cause no extra tests, and a
# repaired node gets VMs again within this time.
TEST_PERIOD_S = 30.0


class NodeHealth:
    """``faults`` keep this node from running guests.

    ``changed`` is set whenever they change, or the state of OVN or of the bridge firewall, which
    concern only some guests. ``bridges_changed`` is called for the latter. It is also set when
    ``needs_reboot`` or ``unread_logs`` changes.
    """

    def __init__(
        self, hypervisor: Hypervisor, needs_reboot: Callable[[], bool] = lambda: False
    ) -> None:
        self._hypervisor = hypervisor
        self.faults: tuple[ReportedFault, ...] = ()
        self.changed = asyncio.Event()
        self._is_unresponsive = False
        self._refusal = ""
        self._ovn: OvnFacts | None = None
        self._filters_bridges = hypervisor.firewalls.filters_bridges()
        self.bridges_changed: Callable[[], None] = lambda: None
        self._needs_test = asyncio.Event()
        self._read_needs_reboot = needs_reboot
        self.needs_reboot = needs_reboot()
        self.unread_logs = ""

    def note_unread_logs(self, why: str) -> None:
        """Report this until the agent restarts: a later read proves nothing about those guests."""
        self.unread_logs = why
        self.changed.set()

    def note_refused_start(self, error: HypervisorError) -> None:
        """Have the test guest tell whether the node is at fault."""
        if not isinstance(error, SwitchUnavailable):
            self._needs_test.set()

    def note_start(self) -> None:
        """Take a VM that has started as proof that the node starts guests."""
        self._needs_test.clear()
        self._refusal = ""
        self._update()

    async def run(self) -> None:
        """Monitor the node until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._listen())
            tasks.create_task(self._test())
            tasks.create_task(self._watch_ovn())

    async def read_ovn(self) -> OvnFacts | None:
        """Return the present state of OVN; ``changed`` is set as soon as it is another."""
        ovn = await self._hypervisor.ovn()
        known, self._ovn = self._ovn, ovn
        if ovn is None or ovn == known:
            return ovn
        self.changed.set()
        before = {uplink.name: uplink.fault for uplink in known.uplinks} if known else {}
        for uplink in ovn.uplinks:
            if uplink.fault != before.get(uplink.name, ""):
                level = logging.ERROR if uplink.fault else logging.INFO
                log.log(level, "uplink %s: %s", uplink.name, uplink.fault or "works again")
        if ovn.fault:
            log.error("this node cannot connect guests to overlay networks: %s", ovn.fault)
        elif known is not None and known.fault:
            log.info("this node can connect guests to overlay networks again")
        return ovn

    async def _watch_ovn(self) -> None:
        while await self.read_ovn() is not None:  # noqa: ASYNC110 - nothing announces a change
            await asyncio.sleep(POLL_PERIOD_S)

    async def _listen(self) -> None:
        loop = asyncio.get_running_loop()
        answered_s = loop.time()
        while True:
            if self._hypervisor.answers():
                answered_s = loop.time()
            self._is_unresponsive = loop.time() - answered_s >= UNRESPONSIVE_AFTER_S
            self._update()
            self._check_bridges()
            if self._read_needs_reboot() != self.needs_reboot:
                self.needs_reboot = not self.needs_reboot
                self.changed.set()
            await asyncio.sleep(POLL_PERIOD_S)

    def _check_bridges(self) -> None:
        filters = self._hypervisor.firewalls.filters_bridges()
        if filters != self._filters_bridges:
            log.warning("the bridge firewall of this node is now %s", "on" if filters else "off")
            self._filters_bridges = filters
            self.changed.set()
            self.bridges_changed()

    async def _test(self) -> None:
        while True:
            await self._needs_test.wait()
            self._needs_test.clear()
            try:
                self._refusal = await self._hypervisor.try_guest()
            except HypervisorError as error:
                log.warning("the test guest could not be run: %s", error)
            if self._refusal:
                self._needs_test.set()
            self._update()
            await asyncio.sleep(TEST_PERIOD_S)

    def _update(self) -> None:
        faults = []
        if self._is_unresponsive:
            why = "libvirt on the node does not respond"
            faults.append(ReportedFault(kind=NodeFaultKind.LIBVIRT_SILENT, why=why))
        if self._refusal:
            why = f"libvirt on the node cannot start guests: {self._refusal}"
            faults.append(ReportedFault(kind=NodeFaultKind.STARTS_NO_GUESTS, why=why))
        if tuple(faults) == self.faults:
            return
        for fault in faults:
            log.error("this node accepts no new VMs: %s", fault.why)
        if not faults:
            log.info("this node can run guests again")
        self.faults = tuple(faults)
        self.changed.set()
