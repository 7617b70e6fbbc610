#!/usr/bin/python
"""Compares Open vSwitch and OVN on a node with what the cluster needs there."""

from __future__ import annotations

DOCUMENTATION = r"""
module: ovn_node_info
short_description: Inspect Open vSwitch and OVN on a node
description:
  - Finds problems that prevent the C(agent) role from setting up or removing OVN on a node.
  - A check that cannot be run is also reported as an error.
version_added: 0.6.0
author:
  - NovaCron
options:
  record:
    description: The state file in which the role records its changes.
    type: path
    required: true
  state:
    description:
      - The desired state. C(unchanged) only reads the record, as does C(absent) if there is none.
    type: str
    choices: [present, absent, unchanged]
    required: true
  name:
    description: The node's name.
    type: str
  address:
    description: The DNS name or IP address of the node's tunnel endpoint.
    type: str
  replicas:
    description: The C(address) and C(port) of each replica's database.
    type: list
    elements: dict
  datapath:
    description: The data path of the bridge C(br-int).
    type: str
  uplinks:
    description: The Linux bridge of each uplink.
    type: dict
    default: {}
    version_added: 0.7.0
attributes:
  check_mode:
    support: full
    description: Changes nothing.
"""

EXAMPLES = r"""
- name: Check whether OVN can be removed
  novacron.cluster.ovn_node_info:
    record: /etc/novacron/ovn.json
    state: absent
  register: found
"""

RETURN = r"""
record:
  description:
    - The record, or null.
    - It has the C(settings) of Open vSwitch, the C(packages) that the role has installed, and the
      C(system_id) that was there before.
  returned: always
  type: dict
faults:
  description: One message per error.
  returned: always
  type: list
wanted:
  description: The desired record.
  returned: for C(present), without faults
  type: dict
is_set:
  description: Whether Open vSwitch has the wanted settings.
  returned: for C(present), without faults
  type: bool
lacks_certificate:
  description: Whether an C(ovn-controller) runs without the node's certificate.
  returned: for C(present), without faults
  type: bool
has_switch:
  description: Whether Open vSwitch is installed.
  returned: for C(absent), with a record
  type: bool
removable:
  description: The packages that the role installed and that nothing else needs.
  returned: for C(absent), with a record
  type: list
"""

import json
import re
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.novacron.cluster.plugins.module_utils.ovn import (
    OvnFault,
    is_installed,
    read_record,
    resolve,
    tunnel_end,
)

SWITCH, HOST = "openvswitch-switch", "ovn-host"
BRIDGE = "br-int"
DATABASE = Path("/var/lib/openvswitch/conf.db")
ID_FILE = Path("/etc/openvswitch/system-id.conf")
CONTROLLER_PID_FILE = Path("/run/ovn/ovn-controller.pid")
# What Open vSwitch calls a machine by itself.
RANDOM_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# A node gives up a silent leader after twice this time; the next one needs some 8 s to serve.
PROBE_MS = 4000
# A new ovn-controller keeps the flows that it finds for so long, while it computes its own.
KEEP_FLOWS_MS = 2000
LIMIT_S = 10
DEVICES = Path("/sys/class/net")
# As names in the API, and device names that are safe in a unit's command line.
UPLINK_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?")
DEVICE_NAME = re.compile(r"[\w.-]{1,15}", re.ASCII)
# The bridges that novacron-ovn-uplinks adds to Open vSwitch.
UPLINK_SWITCH = re.compile(r"ncbr[0-9a-f]{8}")
FOREIGN = "A node can belong to only one OVN: remove the other one, or set agent_ovn to false here"


class Switch:
    """What the database of Open vSwitch holds; empty if that is not installed. Raises OvnFault."""

    def __init__(self, module):
        self._module = module
        self.is_installed = is_installed(module, SWITCH)
        self.ids, self.bridges, self.ports, self.has_ssl = {}, [], [], False

    def read(self):
        listed = self._ask("--format=json", "--columns=external_ids,ssl", "list", "Open_vSwitch")
        for ids, ssl in json.loads(listed)["data"]:
            self.ids, self.has_ssl = dict(ids[1]), ssl[0] == "uuid"
        self.bridges = self._ask("list-br").split()
        self.ports = self._ask("list-ports", BRIDGE).split() if BRIDGE in self.bridges else []

    def _ask(self, *words):
        status, said, error = self._module.run_command(
            ["timeout", str(LIMIT_S), "ovs-vsctl", *words]
        )
        if status:
            raise OvnFault(
                f"cannot query Open vSwitch ({error.strip() or 'timed out'}): start "
                "it (dpkg --configure --pending; systemctl restart openvswitch-switch)"
            )
        return said


def main():
    module = AnsibleModule(
        argument_spec={
            "record": {"type": "path", "required": True},
            "state": {
                "type": "str",
                "choices": ["present", "absent", "unchanged"],
                "required": True,
            },
            "name": {"type": "str"},
            "address": {"type": "str"},
            "replicas": {"type": "list", "elements": "dict"},
            "datapath": {"type": "str"},
            "uplinks": {"type": "dict", "default": {}},
        },
        required_if=[("state", "present", ("name", "address", "replicas", "datapath"))],
        supports_check_mode=True,
    )
    record = read_record(module.params["record"])
    found = {"faults": []}
    if module.params["state"] == "present":
        found = _plan_setup(module, record)
    elif module.params["state"] == "absent" and record is not None:
        found = _plan_removal(module, record)
    module.exit_json(changed=False, record=record, **found)


def _plan_setup(module, record):
    faults, switch = list(_uplink_faults(module.params["uplinks"])), Switch(module)
    settings = _wanted_settings(module, faults)
    try:
        if switch.is_installed:
            switch.read()
    except OvnFault as fault:
        # The role's own Open vSwitch may be down; a run starts it.
        if record is None:
            faults.append(str(fault))
    signs = _signs_of_other_ovn(switch, record, settings)
    if signs:
        faults.append(f"it belongs to another OVN: {', and '.join(signs)}. {FOREIGN}")
    if switch.has_ssl:
        faults.append(
            "its Open vSwitch has certificates (ovs-vsctl get-ssl), which OVN would use instead of "
            "the node's: remove them, or set agent_ovn to false here"
        )
    if faults:
        return {"faults": faults}
    before = record or {"packages": [], "system_id": _read_text(ID_FILE).strip()}
    missing = [package for package in (SWITCH, HOST) if not is_installed(module, package)]
    packages = sorted({*before["packages"], *missing})
    # The service novacron-ovn-reconnect puts a space before the remotes, or takes it away.
    is_set = all(switch.ids.get(key, "").lstrip() == value for key, value in settings.items())
    wanted = {"settings": settings, "packages": packages, "system_id": before["system_id"]}
    found = {"wanted": wanted, "is_set": is_set, "lacks_certificate": _lacks_certificate()}
    return {"faults": [], **found}


def _uplink_faults(uplinks):
    bridges = sorted(path.parent.name for path in DEVICES.glob("*/bridge"))
    taken = {}
    for name, value in uplinks.items():
        bridge = str(value)
        if not UPLINK_NAME.fullmatch(str(name)):
            yield f"agent_uplinks: {name!r} is not a name of lowercase letters, digits, - and ."
        if bridge not in bridges:
            exists = DEVICE_NAME.fullmatch(bridge) and (DEVICES / bridge).exists()
            problem = "is not a Linux bridge" if exists else "does not exist"
            yield (
                f"agent_uplinks: {bridge!r} of uplink {name} {problem} (the node's bridges: "
                f"{', '.join(bridges) or 'none'})"
            )
        elif not DEVICE_NAME.fullmatch(bridge):
            yield f"agent_uplinks: rename {bridge!r} with only letters, digits, _, - and ."
        elif taken.setdefault(bridge, name) != name:
            yield f"agent_uplinks: {taken[bridge]} and {name} both have {bridge}; keep one of them"


def _lacks_certificate():
    pid = _read_text(CONTROLLER_PID_FILE).strip()
    words = _read_text(Path("/proc", pid, "cmdline")) if pid else ""
    return words.startswith("ovn-controller") and "/agent.pem" not in words


def _wanted_settings(module, faults):
    """Return the external ids of Open vSwitch; adds to ``faults`` what cannot be resolved."""
    address, remotes = "", []
    try:
        address, _ = tunnel_end(module, module.params["address"])
    except OvnFault as fault:
        faults.append(str(fault))
    # Open vSwitch has a resolver of its own, which knows no search domains.
    for replica in module.params["replicas"]:
        try:
            first = resolve(replica["address"])[0]
        except OvnFault as fault:
            faults.append(f"{fault}: correct that replica's novacron_address")
        else:
            host = f"[{first}]" if first.version == 6 else first
            remotes.append(f"ssl:{host}:{replica['port']}")
    return {
        "system-id": module.params["name"],
        # OVN takes a host's name for a node's, too.
        "hostname": module.params["name"],
        "ovn-remote": ",".join(sorted(remotes)),
        "ovn-remote-probe-interval": str(PROBE_MS),
        "ovn-ofctrl-wait-before-clear": str(KEEP_FLOWS_MS),
        # Otherwise a new ovn-controller gets the flows that pass packets before those that filter.
        "ovn-monitor-all": "true",
        "ovn-encap-type": "geneve",
        "ovn-encap-ip": str(address),
        "ovn-bridge-datapath-type": module.params["datapath"],
    }


def _signs_of_other_ovn(switch, record, wanted):
    """Return what shows that the node serves an OVN that the role has not set up."""
    remote = switch.ids.get("ovn-remote", "")
    signs = [f"its ovn-remote is {remote}"] if remote else []
    if record is not None:
        own = f"{record['settings']['ovn-remote']},{wanted['ovn-remote']}".split(",")
        return [] if set(filter(None, own)) & set(remote.lstrip().split(",")) else signs
    system_id = switch.ids.get("system-id") or _read_text(ID_FILE).strip()
    if system_id not in ("", wanted["system-id"]) and not RANDOM_ID.fullmatch(system_id):
        signs.append(f"its system-id is {system_id}")
    if switch.ports:
        signs.append(f"its bridge {BRIDGE} has the ports {', '.join(switch.ports[:5])}")
    if not switch.is_installed:
        # As of an Open vSwitch in a container, or of one that was removed.
        devices = [each for each in (BRIDGE, "ovs-system") if Path("/sys/class/net", each).exists()]
        signs += [f"it has the device {each} without Debian's Open vSwitch" for each in devices]
        if "ovn-remote" in _read_text(DATABASE):
            signs.append(f"{DATABASE} is left over from another OVN")
    return signs


def _plan_removal(module, record):
    faults, switch = [], Switch(module)
    try:
        if switch.is_installed:
            switch.read()
    except OvnFault as fault:
        faults.append(str(fault))
    if signs := _signs_of_other_ovn(switch, record, record["settings"]):
        faults.append(
            f"it now belongs to another OVN: {signs[0]}. Delete {module.params['record']}, and "
            "NovaCron will no longer manage it"
        )
    try:
        if guests := _guests_on_bridge(module):
            faults.append(
                f"its libvirt has domains on {BRIDGE}: {', '.join(guests)} (a VM's domain keeps a "
                "removed NIC until its next start)"
            )
    except OvnFault as fault:
        faults.append(str(fault))
    removable = []
    others = [
        name for name in switch.bridges if name != BRIDGE and not UPLINK_SWITCH.fullmatch(name)
    ]
    for package in (HOST, SWITCH):
        is_used = package == SWITCH and others
        if package in record["packages"] and not is_used:
            # dpkg refuses if another package depends on it.
            status, _, _ = module.run_command(["dpkg", "--no-act", "--purge", *removable, package])
            removable += [] if status else [package]
    return {"faults": faults, "has_switch": switch.is_installed, "removable": removable}


def _guests_on_bridge(module):
    """Return the domains that have a NIC on the bridge, or will at their next start."""

    def virsh(*words):
        status, said, error = module.run_command(
            ["timeout", str(LIMIT_S), "virsh", "--connect", "qemu:///system", "--quiet", *words]
        )
        if status:
            why = " ".join(error.split()) or "timed out"
            raise OvnFault(f"cannot list libvirt domains ({why})")
        return said

    return [
        name
        for name in filter(None, virsh("list", "--all", "--name").splitlines())
        if any(f"bridge='{BRIDGE}'" in virsh("dumpxml", name, *way) for way in ([], ["--inactive"]))
    ]


def _read_text(path):
    try:
        return path.read_text(errors="replace")
    except FileNotFoundError:
        return ""


if __name__ == "__main__":
    main()
