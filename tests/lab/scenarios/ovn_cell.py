"""Makes overlay networks and talking guests in a lab with OVN, and watches what comes of them."""

from __future__ import annotations

import contextlib
import json
import re
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from msgspec.structs import replace

from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import CliError
from controlplane.cli.vm.state import node_of
from sdk.views.vm import Condition, VmView
from shared.model import NicSpec
from shared.parts.node_rules import LabelOperator, NodeRule
from shared.parts.spec_parts import PlacementSpec
from tests.lab import ovn_node
from tests.lab.api import LabApi
from tests.lab.cluster import Lab, LabPlan, serves
from tests.lab.guests.talking_guest import ANSWER_LIMIT_S, POLL_S, Heard, Report, Talk, talking
from tests.lab.layout import LabError
from tests.lab.link import wait_until
from tests.lab.nodes import POOLS
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import CONSOLE_POOL
from tests.lab.scenarios.trial import SETTLE_LIMIT_S, new_vm
from tests.lab.story import NewVm

T = TypeVar("T")

PLAN = LabPlan(nodes=3, replicas=3, cpus=8, ovn=True)
NETWORK = "app"
SUBNET = "10.0.0.0/24"
# The asker stays on n3, the stayer on n1, and the mover goes between n1 and n2.
ASKER, STAYER, MOVER, NEWCOMER = "asker", "stayer", "mover", "newcomer"
ADDRESSES = {ASKER: "10.0.0.11", STAYER: "10.0.0.12", MOVER: "10.0.0.13"}
CHANGES_WAIT_MAX_S = 20.0
# A guest that runs prints two pulses a second.
PULSE_LIMIT_S = 10.0
# The answers of ten minutes.
_TALK_BYTES = 256 * 1024
MIGRATION_TRIES_MAX = 3
_PULSE = re.compile(r"^pulse ([0-9a-f]+) ", re.MULTILINE)


def guest(name: str, zones: str, cmdline: str, *nics: str) -> NewVm:
    """Return the body that creates a VM in one of these zones; a NIC is ``NETWORK[=ADDRESS]``."""
    vm = new_vm(name, cmdline=cmdline)
    rule = NodeRule(label="zone", operator=LabelOperator.IN, values=tuple(zones))
    parts = (nic.partition("=") for nic in nics)
    spec = replace(
        vm.spec,
        nics=tuple(NicSpec(network=network, address=wish or None) for network, _, wish in parts),
        placement=PlacementSpec(node_rules=(rule,)),
    )
    return replace(vm, spec=spec)


def resident(name: str, zones: str, *peers: str) -> NewVm:
    """Return the body that creates one of the VMs of ADDRESSES, which pings others of them."""
    cmdline = talking(
        dhcp="eth0", peers=[ADDRESSES[peer] for peer in peers], neighbours=bool(peers)
    )
    return guest(name, zones, cmdline, f"{NETWORK}={ADDRESSES[name]}")


def residents() -> tuple[NewVm, ...]:
    """Return three VMs. Each pings one at most: a burst of one peer's answers displaces others."""
    return resident(ASKER, "c", MOVER), resident(STAYER, "a", ASKER), resident(MOVER, "ab")


class OvnCell:
    """The calls of one ``tenant``; without one, those of the administrator's own.

    ``crashed_guests`` counts the migrations that ``migrate_heard`` had to repeat.
    """

    def __init__(self, lab: Lab, tenant: str = "") -> None:
        self.lab = lab
        self.api = LabApi.of(lab.state(), tenant)
        self.crashed_guests = 0
        self._tenant = tenant
        self._free_addresses = (f"10.0.0.{number}" for number in range(100, 250))

    def close(self) -> None:
        self.api.close()

    def novacron(self, *words: str) -> str:
        """Run a command and return what it printed. Raises LabError."""
        return Novacron(self.lab.state())(
            *(("--tenant", self._tenant) * bool(self._tenant)), *words
        )

    def create(self, *vms: NewVm) -> None:
        """Create VMs, all at once, and return once they run."""
        for operation in [self.api.create_vm(vm) for vm in vms]:
            ended = self.api.wait(operation)
            assert ended.state == "succeeded", ended

    def delete(self, *names: str) -> None:
        for operation in [self.api.delete_vm(name) for name in names]:
            ended = self.api.wait(operation)
            assert ended.state == "succeeded", ended

    def act(self, name: str, action: str, body: object = None) -> None:
        ended = self.api.wait(self.api.act(name, action, body))
        assert ended.state == "succeeded", ended

    def vm(self, name: str) -> VmView:
        """Return a VM, also if the API is away for a while."""
        return self.eventually(lambda: self.api.vm(name), f"the API to show {name}")

    def unconnected(self, name: str) -> Condition | None:
        """Return the condition that says why a VM is not connected."""
        conditions = self.vm(name).status.conditions
        return next((each for each in conditions if each.type == "Connected"), None)

    def talk(self, name: str, peer: str) -> Talk:
        """Return the pings of a guest that stays on its node; reading them needs no API."""
        log = self._log(name)
        return Talk(lambda: _text(log, _TALK_BYTES), ADDRESSES.get(peer, peer))

    def report(self, name: str, is_complete: Callable[[Report], object] = bool) -> Report:
        """Return what a guest has said on its node, once that is complete. Raises LabError."""
        log = self._log(name)
        deadline = time.monotonic() + ANSWER_LIMIT_S
        while not is_complete(report := Report(_text(log))):
            if time.monotonic() > deadline:
                said = [line for line in _text(log).splitlines() if not line.startswith("pulse")]
                raise LabError(f"{name} has not said all; its console ends in {said[-20:]}")
            time.sleep(POLL_S)
        return report

    def boot_id(self, name: str) -> str:
        """Return the name of the boot that a guest is in, by its last pulse. Raises LabError."""
        log = self._log(name)
        wait_until(lambda: bool(_PULSE.search(_text(log))), "a pulse", limit_s=ANSWER_LIMIT_S)
        return str(_PULSE.findall(_text(log))[-1])

    def migrate_heard(self, name: str, talk: Talk) -> Heard:
        """Migrate a guest, and return what was heard of it meanwhile. Raises LabError.

        The migration is repeated if QEMU has corrupted the guest. One that hangs is reset; one
        whose kernel panics is restarted by NovaCron, and its boot would count as a silence.
        """
        for _ in range(MIGRATION_TRIES_MAX):
            mark, boot, source = talk.mark(), self.boot_id(name), node_of(self.vm(name))
            self.act(name, "migrate")
            assert node_of(self.vm(name)) != source
            if not self.revive_if_spoilt(name):
                heard = talk.since(mark)
                if self.boot_id(name) == boot:
                    return heard
                print(f"\n{name} has booted again after its migration: {heard}")
            self.crashed_guests += 1
        raise LabError(f"{name} has crashed in {MIGRATION_TRIES_MAX} migrations in a row")

    def revive_if_spoilt(self, name: str) -> bool:
        """Reset a guest that QEMU has spoilt as it moved (see PULSE_S in `migration_cell.py`)."""
        log = self._log(name)
        wanted = _text(log).count("\npulse ") + 2
        with contextlib.suppress(LabError):
            wait_until(
                lambda: _text(log).count("\npulse ") >= wanted, "pulses", limit_s=PULSE_LIMIT_S
            )
            return False
        print(f"\nQEMU has spoilt {name}: {_text(log, 300)!r}")
        self.act(name, "reset")
        return True

    def cluster(self) -> Any:
        return json.loads(self.api.client.get(path_of("cluster")).body)

    def settle(self) -> str:
        """Wait until a leader serves, all others have a copy and all nodes are ready.

        Returns the leader. Calls go to another replica from now on, which faults leave alone.
        """
        for replica in self.lab.replicas:
            wait_until(partial(serves, replica), replica.name, limit_s=SETTLE_LIMIT_S)

        def settled_leader() -> str:
            seen = self.cluster()
            leader, ovn = seen["leader"], seen["ovn"]
            copies = [each for each in seen["replicas"] if each["has_ovn_copy"]]
            is_ready = all(node.state == "ready" for node in self.api.nodes())
            if not (leader and ovn and is_ready and len(copies) == len(self.lab.replicas)):
                return ""
            is_served = (ovn["state"], ovn["replica"]) == ("serving", leader["replica"])
            return str(leader["replica"]) if is_served else ""

        leader = self.eventually(settled_leader, "OVN to be served and copied")
        state = self.lab.state()
        others = tuple(each.url for each in state.replicas if each.name != leader)
        self.api.close()
        self.api = LabApi.of(replace(state, api=others or state.api), self._tenant)
        wait_until(self.are_nodes_connected, "nodes to connect to OVN", limit_s=SETTLE_LIMIT_S)
        return leader

    def newcomer(self) -> NewVm:
        """Return the body that creates a VM on n2, which pings the asker from a new address."""
        cmdline = talking(dhcp="eth0", peers=[ADDRESSES[ASKER]])
        return guest(NEWCOMER, "b", cmdline, f"{NETWORK}={next(self._free_addresses)}")

    def change_works_after_s(self, since: float) -> float:
        """Put a new VM into the network, and delete it once it has talked to the asker.

        Returns when its node had its flows, by Open vSwitch's own mark: a boot does not count.
        """
        body = self.newcomer()

        def created() -> VmView:
            # An answer may be lost although the VM was created.
            with contextlib.suppress(CliError):
                self.api.create_vm(body)
            return self.api.vm(NEWCOMER)

        mac = self.eventually(created, "a new VM to be accepted").status.nics[0].mac
        node = self.lab.node("n2")
        self.eventually(lambda: mac in ovn_node.installed_macs(node), "the new NIC's flows")
        took_s = time.monotonic() - since
        self.eventually(lambda: self.api.vm(NEWCOMER).status.phase == "Running", "it to run")
        self.talk(NEWCOMER, ASKER).mark()
        self.eventually(lambda: self.unconnected(NEWCOMER) is None, "it to be called connected")
        self.delete(NEWCOMER)
        return took_s

    def eventually(self, ask: Callable[[], T | None], what: str) -> T:
        """Ask, through refusals, until the answer is not empty. Raises LabError."""
        deadline = time.monotonic() + SETTLE_LIMIT_S
        last: object = None
        while time.monotonic() < deadline:
            try:
                if answer := ask():
                    return answer
            except CliError as error:
                last = error
            time.sleep(POLL_S)
        raise LabError(f"waited {SETTLE_LIMIT_S:.0f} s for {what}; the last error was {last}")

    def are_nodes_connected(self) -> bool:
        return all(ovn_node.is_connected(node, self.lab.link) for node in self.lab.nodes)

    def _log(self, name: str) -> Path:
        vm = self.vm(name)
        return self.lab.node(node_of(vm)).inside(POOLS[CONSOLE_POOL]) / f"{vm.id}.log"


def _text(log: Path, last_bytes: int = 0) -> str:
    """Return a console's log or its end; empty while there is none."""
    try:
        with log.open("rb") as file:
            file.seek(max(0, log.stat().st_size - last_bytes) if last_bytes else 0)
            return file.read().decode(errors="replace")
    except FileNotFoundError:
        return ""
