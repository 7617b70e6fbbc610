#!/usr/bin/python
"""Plans, applies and confirms a node's interfaces."""

from __future__ import annotations

DOCUMENTATION = r"""
module: node_interfaces
short_description: Plan, apply and confirm a node's interfaces
description:
  - The steps of the role C(network) on a node. Use the playbook C(network), which also keeps the
    node from being fenced.
version_added: 0.8.0
author:
  - NovaCron
options:
  step:
    description:
      - C(plan) changes nothing.
      - C(apply) starts the change, which is rolled back after I(rollback_s).
      - C(settle) returns once the interfaces have been changed.
      - C(confirm) checks the change, and keeps it or rolls it back. Run it on a new connection.
      - C(wait) returns once no change is pending.
    type: str
    choices: [plan, apply, settle, confirm, wait]
    default: plan
  interfaces:
    description: The declaration, as in C(agent_interfaces).
    type: dict
    default: {}
  kept:
    description: The names or addresses that the node must keep, by the name of their variable.
    type: dict
    default: {}
  id:
    description: Identifies a change in all steps.
    type: str
    default: ""
  rollback_s:
    description: The time for the change and its confirmation, in seconds.
    type: int
    default: 90
attributes:
  check_mode:
    support: full
    description: Only plans.
  diff_mode:
    support: full
    description: Shows the changes of the files.
"""

EXAMPLES = r"""
- name: Compare the node with its declaration
  novacron.cluster.node_interfaces:
    interfaces:
      br20: {bridge: eno1.20}
"""

RETURN = r"""
faults:
  description: Why the declaration is refused.
  returned: from plan
  type: list
changes:
  description: The differences in the kernel, by interface.
  returned: from plan
  type: list
disturbed:
  description: What the change interrupts, so that it needs a drain.
  returned: from plan
  type: list
obstacles:
  description: What a drain has yet to remove.
  returned: from plan
  type: list
node:
  description: The node's name in its cluster; empty before it has joined one.
  returned: from plan
  type: str
outcome:
  description: Whether the change was confirmed or why not, and the errors of its rollback.
  returned: from wait, for the last change or I(id); null if it has not begun
  type: dict
"""

import time
from collections.abc import Iterator
from typing import Any

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.novacron.cluster.plugins.module_utils.interfaces import (
    change,
    kernel,
    probes,
    stanzas,
)
from ansible_collections.novacron.cluster.plugins.module_utils.interfaces.plan import Machine, Plan

POLL_S = 0.5
# The last round of probes must end before the unit's limit, or its result would not be recorded.
LAST_PROBE_S = 20


class Steps:
    def __init__(self, params: dict[str, Any]) -> None:
        self._params, self._id = params, params["id"]

    def plan(self) -> dict[str, Any]:
        machine = self._machine()
        plan = Plan(self._params["interfaces"], machine)
        return {
            "changed": plan.is_due and not plan.faults,
            "is_due": plan.is_due,
            "faults": plan.faults,
            "changes": plan.changes,
            "disturbed": plan.disturbed,
            "taken_vlans": plan.taken_vlans,
            "obstacles": plan.obstacles,
            "node": (probes.agent_settings() or {}).get("node_name", ""),
            "has_member": probes.has_etcd_member(),
            "addresses": _own_addresses(machine),
            "diff": [
                {
                    "before_header": path,
                    "before": _text(machine.files.get(path, "")),
                    "after_header": path,
                    "after": _text(text),
                }
                for path, text in plan.files.items()
                if text != machine.files.get(path)
            ],
        }

    def apply(self) -> dict[str, Any]:
        """Plan again, since a guest may have arrived before the cordon."""
        with change.locked():
            if change.pending() is not None:
                raise OSError("another change is pending")
            plan = Plan(self._params["interfaces"], self._machine())
            if refusals := plan.faults + plan.obstacles:
                raise OSError("; ".join(refusals))
            change.begin(plan.change(), self._id, self._params["rollback_s"])
        return {"changed": True}

    def settle(self) -> dict[str, Any]:
        while (pending := change.pending()) and not (pending["is_applied"] or pending["reason"]):
            if time.monotonic() > pending["deadline_s"]:
                break
            time.sleep(POLL_S)
        return {"changed": False}

    def confirm(self) -> dict[str, Any]:
        pending = change.pending()
        if pending is None or pending["id"] != self._id or pending["reason"]:
            raise OSError("the change is not pending")
        try:
            if not pending["is_applied"]:
                raise OSError("the connection was lost, and made again before the change had ended")
            self._check(pending)
        except OSError as error:
            change.abort(self._id, str(error))
            raise
        if not change.confirm(self._id):
            raise OSError("the change is not pending")
        return {"changed": True}

    def wait(self) -> dict[str, Any]:
        while (pending := change.pending()) is not None:
            if time.monotonic() > pending["deadline_s"] + change.ROLLBACK_LIMIT_S:
                raise OSError(f"a change is still pending: run `python3 {change.PROGRAM} rollback`")
            time.sleep(POLL_S)
        last = change.outcome()
        return {
            "changed": False,
            "outcome": last if last and self._id in ("", last["id"]) else None,
        }

    def _check(self, pending: change.Pending) -> None:
        """Raise OSError unless the change works. A switch may take a while to open its port."""
        machine = self._machine(resolves=False)
        plan = Plan(self._params["interfaces"], machine)
        faults = [f"the kernel differs from the declaration, at {it}" for it in plan.changes]
        if faults := [*faults, *_lost(pending, plan, machine)]:
            raise OSError("; ".join(faults))
        while faults := list(_unreachable(pending, machine)):
            if time.monotonic() > pending["deadline_s"] - LAST_PROBE_S:
                raise OSError("; ".join(faults))
            time.sleep(POLL_S)

    def _machine(self, *, resolves: bool = True) -> Machine:
        kept = self._params["kept"] if resolves else {}
        return Machine(
            links=kernel.read_links(),
            files=stanzas.read_files(),
            guests=probes.running_guests(),
            managers=list(probes.managers()),
            kept={name: _resolved(name, host) for name, host in kept.items() if host},
        )


def _lost(pending: change.Pending, plan: Plan, machine: Machine) -> Iterator[str]:
    """Yield what the change has taken from taps, and from interfaces that are not declared."""
    for port, master in pending["ports"].items():
        if port in machine.links and machine.links[port].master != master:
            yield f"{port} has left {master}"
    for name in set(pending["forward"]["up"]) - set(plan.interfaces):
        link = machine.links.get(name)
        if link is None or not set(pending["saved"][name]["addresses"]) <= set(link.addresses):
            yield f"{name} has not come back with its addresses"


def _unreachable(pending: change.Pending, machine: Machine) -> Iterator[str]:
    for name in pending["forward"]["up"]:
        for gateway in machine.links[name].gateways:
            if not probes.gateway_answers(gateway, name):
                yield f"the gateway {gateway} does not answer on {name}"
    settings = probes.agent_settings()
    if settings and (fault := probes.control_plane_fault(settings, _own_addresses(machine))):
        yield fault


def _own_addresses(machine: Machine) -> list[str]:
    return [own.partition("/")[0] for link in machine.links.values() for own in link.addresses]


def _resolved(variable: str, host: str) -> list[str]:
    try:
        return probes.resolve(host)
    except OSError as error:
        raise OSError(f"the node cannot resolve {variable} ({host}): {error}") from error


def _text(content: str) -> str:
    return content.encode(**change.ENCODING).decode(errors="replace")


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "step": {
                "type": "str",
                "choices": ["plan", "apply", "settle", "confirm", "wait"],
                "default": "plan",
            },
            "interfaces": {"type": "dict", "default": {}},
            "kept": {"type": "dict", "default": {}},
            "id": {"type": "str", "default": ""},
            "rollback_s": {"type": "int", "default": 90},
        },
        supports_check_mode=True,
    )
    step = "plan" if module.check_mode else module.params["step"]
    try:
        module.exit_json(**getattr(Steps(module.params), step)())
    except OSError as error:
        module.fail_json(msg=str(error))


if __name__ == "__main__":
    main()
