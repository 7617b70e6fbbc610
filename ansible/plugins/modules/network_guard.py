#!/usr/bin/python
"""Keeps a node from being fenced or reset while its network changes."""

from __future__ import annotations

DOCUMENTATION = r"""
module: network_guard
short_description: Keep a node from being fenced or reset while its network changes
description:
  - The steps of the role C(network) in the cluster.
  - It runs on the machine with the initial admin token, and remembers each node's earlier cordon
    there, so that a later run can end the hold of one that was killed.
version_added: 0.8.0
author:
  - NovaCron
options:
  step:
    description:
      - C(look) checks I(taken_vlans) against the cluster's networks, and changes nothing.
      - C(hold) checks the cluster, cordons the node with C(hands_off), and waits until its watchdog
        is disarmed.
      - C(release) waits until the node is connected, and gives it the cordon that it had before.
    type: str
    choices: [look, hold, release]
    required: true
  node:
    description: The node's name; empty for a machine that only has an etcd member so far.
    type: str
    required: true
  addresses:
    description: The machine's names and addresses, which identify its etcd member.
    type: list
    elements: str
    default: []
  uplinks:
    description: The node's C(agent_uplinks).
    type: dict
    default: {}
  taken_vlans:
    description: The plan's new VLANs, each with the bridge that loses its tag, and that tag.
    type: list
    elements: list
    default: []
  has_member:
    description: Whether the machine has an etcd member.
    type: bool
    default: false
  is_disruptive:
    description: Whether the change needs a drain.
    type: bool
    default: false
  endpoint:
    description: The URLs of the replicas.
    type: list
    elements: str
    required: true
  pki_dir:
    description: The directory with C(ca.crt) and C(admin.token).
    type: path
    required: true
attributes:
  check_mode:
    support: full
    description: Only looks.
"""

EXAMPLES = r"""
- name: Cordon the node
  novacron.cluster.network_guard:
    step: hold
    node: n1
    endpoint: ["https://10.0.0.11:8443"]
    pki_dir: /etc/novacron/pki
"""

RETURN = r"""
faults:
  description: Why the declaration is refused.
  returned: from look
  type: list
"""

import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.novacron.cluster.plugins.module_utils.api import Api, ApiError
from ansible_collections.novacron.cluster.plugins.module_utils.interfaces import guard

HOLDS = Path("/var/lib/novacron/network/holds")
# After the change of the node before, its etcd member and its agent reconnect within 30 s.
SETTLE_LIMIT_S = 90
POLL_S = 1


class Steps:
    def __init__(self, params: dict[str, Any], warn: Callable[[str], None]) -> None:
        self._params, self._name, self._warn = params, params["node"], warn
        pki = Path(params["pki_dir"])
        token = (pki / "admin.token").read_text().strip()
        self._api = Api(params["endpoint"], str(pki / "ca.crt"), token)
        self._all_tenants = Api(params["endpoint"], str(pki / "ca.crt"), token, "*")
        self._file = HOLDS / f"{self._name}.json"

    def look(self) -> dict[str, Any]:
        taken, uplinks = self._params["taken_vlans"], self._params["uplinks"]
        faults = guard.vlan_faults(taken, self._api.items("networks"), uplinks)
        return {"changed": False, "faults": list(faults)}

    def hold(self) -> dict[str, Any]:
        _wait_for(self._faults)
        if not self._name:
            return {"changed": False}
        if (hold := guard.hold_for(self._node())) is not None:
            HOLDS.mkdir(parents=True, exist_ok=True)
            draft = self._file.with_suffix(".new")
            draft.write_text(json.dumps(hold))
            draft.rename(self._file)
            self._act("cordon", {"reason": hold["reason"], "hands_off": True})
        _wait_for(self._armed)
        return {"changed": hold is not None}

    def release(self) -> dict[str, Any]:
        if not self._file.exists():
            return {"changed": False}
        # A node that is unreachable would be fenced at once.
        _wait_for(lambda: [] if self._node()["state"] == "ready" else ["it has not reconnected"])
        if action := guard.release_for(self._node(), json.loads(self._file.read_text())):
            self._act(*action)
        elif self._node()["hands_off"]:
            self._warn(
                f"somebody has cordoned {self._name} meanwhile, so HA still does not cover it: "
                f"novacron node cordon {self._name} --allow-fencing"
            )
        self._file.unlink()
        return {"changed": action is not None}

    def _faults(self) -> list[str]:
        cluster = self._api.request("GET", "/cluster")
        addresses, has_member = self._params["addresses"], self._params["has_member"]
        faults = list(guard.quorum_faults(cluster, addresses, has_member))
        if self._name:
            faults += guard.node_faults(cluster, self._node(), self._api.items("nodes"))
        if self._name and self._params["is_disruptive"]:
            faults += guard.router_faults(self._node(), self._all_tenants.items("routers"))
        return faults

    def _armed(self) -> list[str]:
        watchdog = self._node().get("watchdog")
        return ["its watchdog is not disarmed"] if watchdog and not watchdog["is_disarmed"] else []

    def _node(self) -> Any:
        return self._api.request("GET", f"/nodes/{self._name}")

    def _act(self, action: str, order: dict[str, Any]) -> None:
        self._api.request("POST", f"/nodes/{self._name}/actions/{action}", order)


def _wait_for(faults: Callable[[], list[str]]) -> None:
    """Return once there are no faults. Raises ApiError with those that last."""
    until_s = time.monotonic() + SETTLE_LIMIT_S
    while found := faults():
        if time.monotonic() > until_s:
            raise ApiError("; ".join(found))
        time.sleep(POLL_S)


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "step": {"type": "str", "choices": ["look", "hold", "release"], "required": True},
            "node": {"type": "str", "required": True},
            "addresses": {"type": "list", "elements": "str", "default": []},
            "uplinks": {"type": "dict", "default": {}},
            "taken_vlans": {"type": "list", "elements": "list", "default": []},
            "has_member": {"type": "bool", "default": False},
            "is_disruptive": {"type": "bool", "default": False},
            "endpoint": {"type": "list", "elements": "str", "required": True},
            "pki_dir": {"type": "path", "required": True},
        },
        supports_check_mode=True,
    )
    step = "look" if module.check_mode else module.params["step"]
    try:
        module.exit_json(**getattr(Steps(module.params, module.warn), step)())
    except (ApiError, OSError) as error:
        module.fail_json(msg=str(error))


if __name__ == "__main__":
    main()
