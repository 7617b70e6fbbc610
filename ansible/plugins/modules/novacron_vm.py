#!/usr/bin/python
"""Creates, changes and deletes VMs."""

from __future__ import annotations

DOCUMENTATION = r"""
module: novacron_vm
short_description: Manage NovaCron VMs
description:
  - Creates, changes, starts, stops and deletes VMs through the API, and waits until it is done.
  - In check mode it returns the API's plan for the change, and changes nothing.
version_added: 0.3.0
author:
  - NovaCron
extends_documentation_fragment:
  - novacron.cluster.api
options:
  name:
    description: The VM's name or ID.
    type: str
    required: true
  state:
    description:
      - C(present) creates the VM if it is missing, and otherwise does not start or stop it.
    type: str
    choices: [present, running, paused, stopped, absent]
    default: running
  spec:
    description:
      - The VM's spec as in the API (C(vcpus), C(sockets), C(memory_mib), C(boot), C(disks),
          C(nics), C(placement), C(ha), C(migration)). Required to create a VM without a
          C(template).
      - For an existing VM, only C(placement), C(ha) and C(migration) can change, and C(sockets)
          while it is stopped. If another field differs, the task fails and changes nothing; but see
          C(next_start).
      - C(cpu_limit), and C(link), C(mbit_per_s) and C(virtual_ips) of a NIC, change at once;
          C(max_vcpus) and C(max_memory_mib) at the next start. A size with such a maximum can
          change too, and grows while the VM runs. To add or remove NICs, use
          M(novacron.cluster.novacron_object).
      - A container VM's C(container) and image can change too, and apply at its next start. Only
          the names in C(container.env) are compared; null removes one. The values are not logged.
    type: dict
  flavor:
    description: The flavor for a new VM. An existing VM changes it only with C(next_start).
    type: str
    version_added: 0.4.0
  next_start:
    description:
      - If an existing VM has a different C(vcpus), C(memory_mib) or C(flavor), apply the task's
          values at the VM's next start. The task does not restart the VM.
    type: bool
    default: false
    version_added: 0.6.0
  template:
    description: The template for a new VM; ignored for an existing one.
    type: str
    version_added: 0.4.0
  labels:
    description: All labels of the VM; if omitted, they do not change.
    type: dict
  shutdown_s:
    description: The seconds that a guest has to shut down before it is powered off.
    type: int
    default: 60
  timeout:
    description: The time limit for an operation, in seconds.
    type: int
    default: 600
attributes:
  check_mode:
    support: full
    description: Returns the API's plan for the change.
  diff_mode:
    support: full
    description: Shows the differences.
"""

EXAMPLES = r"""
- name: Run a web server
  novacron.cluster.novacron_vm:
    name: web-1
    labels: {tier: gold}
    spec:
      vcpus: 2
      memory_mib: 2048
      boot: {kernel: tiny-kernel, initrd: tiny-initrd}
      disks: [{name: root, size_gib: 20}]

- name: Run a database with more memory than its flavor has
  novacron.cluster.novacron_vm:
    name: db-1
    template: db
    flavor: m.large
    spec: {memory_mib: 32768}

- name: Delete a VM
  novacron.cluster.novacron_vm:
    name: web-1
    state: absent
"""

RETURN = r"""
vm:
  description: The VM's current state, or null if it does not exist.
  returned: always
  type: dict
plan:
  description: The API's plan for the change.
  returned: in check mode, for changes that the API can plan
  type: dict
"""

from itertools import zip_longest

from ansible_collections.novacron.cluster.plugins.module_utils.api import (
    ARGUMENTS,
    ApiError,
    connect,
)
from ansible_collections.novacron.cluster.plugins.module_utils.private_option import (
    PrivateOptionModule,
)

# Fields of a VM's spec that can be changed.
CHANGEABLE = ("placement", "ha", "migration", "sockets", "container", "cpu_limit")
# Fields of a NIC that can be changed.
NIC_SETTINGS = ("link", "mbit_per_s", "virtual_ips")
# Stands for the value of a container's variable.
SECRET = "(secret)"
# Fields of a VM's spec that can be changed for its next start.
SIZES = ("vcpus", "memory_mib")
# Parameters that are used only to create a VM.
CREATE_ONLY = ("flavor", "template")
# (wanted power, current power): action
ACTIONS = {
    ("running", "stopped"): "start",
    ("running", "paused"): "resume",
    ("paused", "running"): "pause",
    ("stopped", "running"): "shutdown",
    ("stopped", "paused"): "stop",
}


class VmTask:
    def __init__(self, module, spec):
        self.module = module
        self.spec = spec
        self.api = connect(module)
        self.changed = False
        self.plan = None
        self.before = {}
        self.after = {}

    def run(self):
        wanted = self.module.params
        vm = self.api.find("vms", wanted["name"])
        if vm is not None and vm.get("cloud"):
            raise ApiError(
                f"{vm['name']!r} is at the cloud {vm['cloud']['name']}, where VMs cannot be "
                "declared: use another name, or manage it with novacron vm"
            )
        if wanted["state"] == "absent":
            if vm is not None:
                self._delete(vm)
        elif vm is None:
            self._create()
        else:
            self._change(vm)
        if not self.module.check_mode and self.changed:
            vm = self.api.find("vms", wanted["name"])
        return {
            "changed": self.changed,
            "vm": vm,
            "diff": {"before": self.before, "after": self.after},
            **({} if self.plan is None else {"plan": self.plan}),
        }

    def _create(self):
        wanted = self.module.params
        if self.module.private is None and wanted["template"] is None:
            raise ApiError(f"there is no VM {wanted['name']!r}: set spec or template to create it")
        power = wanted["state"].replace("present", "running")
        body = {
            "name": wanted["name"],
            "labels": wanted["labels"] or {},
            "spec": {"power": power, **self.spec},
            **{key: wanted[key] for key in CREATE_ONLY if wanted[key] is not None},
        }
        self.after = {**body, "spec": _masked(body["spec"])}
        self._write("POST", "/vms", body, plans=True)

    def _delete(self, vm):
        self.before = {"name": vm["name"], "power": vm["spec"]["power"]}
        self._write("DELETE", f"/vms/{vm['id']}", plans=True)

    def _change(self, vm):
        patch = self._patch(vm)
        power = self.module.params["state"]
        is_now = vm["spec"]["power"]
        action = None if power == "present" else ACTIONS.get((power, is_now))
        if power not in ("present", is_now) and action is None:
            raise ApiError(f"{vm['name']!r} is {is_now}: start it before it can be {power}")
        # A link goes down even if the rest is refused.
        for mac, settings in self._nic_patches(vm).items():
            self._write("PATCH", f"/vms/{vm['id']}/nics/{mac}", settings)
        if patch:
            self._write("PATCH", f"/vms/{vm['id']}", patch)
        if action is not None:
            self.before["power"], self.after["power"] = is_now, power
            body = (
                {"deadline_s": self.module.params["shutdown_s"]} if action == "shutdown" else None
            )
            plans = action in ("start", "stop", "shutdown")
            self._write("POST", f"/vms/{vm['id']}/actions/{action}", body, plans=plans)

    def _patch(self, vm):
        """Return the merge patch for the wanted changes. Raises ApiError for impossible ones."""
        patch, fixed = {}, []
        labels = self.module.params["labels"]
        if labels is not None and labels != vm["labels"]:
            gone = {key: None for key in vm["labels"] if key not in labels}
            patch["labels"] = {**gone, **labels}
            self.before["labels"], self.after["labels"] = vm["labels"], labels
        next_start = self.module.params["next_start"]
        if next_start:
            patch.update(self._next_size(vm))
        spec = _masked(self.spec)
        if vm["spec"].get("container"):
            patch.update(self._next_image(vm, spec))
            spec = _without_server_values(spec, vm["spec"])
        actual = {**vm["spec"], "nics": [nic for nic, _ in _staying_nics(vm)]}
        maxima = {key: f"max_{key}" for key in SIZES}
        growing = [key for key in SIZES if actual.get(maxima[key]) or spec.get(maxima[key])]
        for key, value in spec.items():
            if key == "power" or (next_start and key in SIZES) or _covers(actual.get(key), value):
                continue
            self.before[key], self.after[key] = actual.get(key), value
            if key == "nics" and _covers(actual[key], _without_settings(value)):
                continue
            if key in (*CHANGEABLE, *maxima.values(), *growing):
                patch.setdefault("spec", {})[key] = self.spec[key]
            else:
                fixed.append(key)
        flavor = self.module.params["flavor"]
        if flavor is not None and flavor != vm["flavor"] and not next_start:
            fixed.append("flavor")
        if fixed:
            is_size = set(fixed) <= {*SIZES, "flavor"}
            remedy = "set next_start" if is_size else "delete the VM and create it again"
            raise ApiError(
                f"{vm['name']!r} has a different {', '.join(sorted(fixed))}, which cannot change: "
                f"{remedy}, or correct the task"
            )
        return patch

    def _nic_patches(self, vm):
        """Return, by MAC, the settings that each NIC lacks."""
        patches = {}
        for wanted, (nic, port) in zip(
            self.spec.get("nics") or (), _staying_nics(vm), strict=False
        ):
            differing = [
                key for key in NIC_SETTINGS if key in wanted and wanted[key] != nic.get(key)
            ]
            if differing:
                patches[port.get("mac", nic["network"])] = {key: wanted[key] for key in differing}
        return patches

    def _next_image(self, vm, spec):
        """Return the patch for a container's image; empty if the next start has it anyway."""
        wanted, coming = _image_of(spec), vm["next_image"] or _image_of(vm["spec"])
        if wanted in (None, coming):
            return {}
        if coming == (self.api.find("images", wanted) or {"name": wanted})["name"]:
            return {}
        self.before["image"], self.after["image"] = coming, wanted
        return {"next_image": wanted}

    def _next_size(self, vm):
        """Return the patch for the task's size; empty if the VM's next start has it anyway."""
        spec, flavor = self.spec, self.module.params["flavor"]
        wanted = {key: spec[key] for key in SIZES if key in spec}
        coming = vm.get("next_size") or {**vm["spec"], "flavor": vm["flavor"]}
        compared = wanted
        if flavor is not None:
            # With other numbers than its flavor's, a next size does not have that name.
            named = self.api.find("flavors", flavor) or {}
            compared = {key: wanted.get(key, named.get(key)) for key in SIZES}
            if not named or all(compared[key] == named[key] for key in SIZES):
                compared = {**wanted, "flavor": flavor}
            wanted = {**wanted, "flavor": flavor}
        if _covers(coming, compared):
            return {}
        self.before["next_size"] = {key: coming[key] for key in compared}
        self.after["next_size"] = compared
        return {"next_size": wanted}

    def _write(self, method, path, body=None, plans=False):
        self.changed = True
        if self.module.check_mode:
            if plans:
                self.plan = self.api.request(method, path, body, query={"dry_run": "true"})
            return
        answer = self.api.request(method, path, body)
        if method != "PATCH":
            self.api.wait(answer, self.module.params["timeout"])
        elif answer.get("live_change"):
            operation = self.api.request("GET", f"/operations/{answer['live_change']}")
            self.api.wait(operation, self.module.params["timeout"])


def _masked(spec):
    """Return a spec as the API shows it: without the values of a container's variables."""
    container = spec.get("container")
    if not (isinstance(container, dict) and isinstance(container.get("env"), dict)):
        return spec
    env = {name: None if value is None else SECRET for name, value in container["env"].items()}
    return {**spec, "container": {**container, "env": env}}


def _staying_nics(vm):
    """Return each NIC with its status, except removed ones that the guest has not released."""
    nics = zip_longest(vm["spec"]["nics"], vm["status"].get("nics", ()), fillvalue={})
    return [(nic, port) for nic, port in nics if not port.get("leaving")]


def _without_settings(nics):
    return [{key: nic[key] for key in nic if key not in NIC_SETTINGS} for nic in nics or ()]


def _image_of(spec):
    return ((spec.get("disks") or [{}])[0].get("source") or {}).get("image")


def _without_server_values(spec, actual):
    """Return a container VM's spec without its image, and without what the server completes."""
    spec = {key: value for key, value in spec.items() if key != "display"}
    if _image_of(spec):
        root, *others = spec["disks"]
        spec["disks"] = [{key: value for key, value in root.items() if key != "source"}, *others]
    cmdline = (spec.get("boot") or {}).get("cmdline")
    if cmdline is not None and actual["boot"]["cmdline"].endswith(cmdline):
        spec["boot"] = {**spec["boot"], "cmdline": actual["boot"]["cmdline"]}
    return spec


def _covers(actual, wanted):
    """Return whether a value contains everything wanted; omitted fields may have any value."""
    if isinstance(wanted, dict):
        return isinstance(actual, dict) and all(
            _covers(actual.get(key), value) for key, value in wanted.items()
        )
    if isinstance(wanted, list):
        return (
            isinstance(actual, list)
            and len(actual) == len(wanted)
            and all(_covers(one, other) for one, other in zip(actual, wanted, strict=True))
        )
    return actual == wanted


def main():
    module = PrivateOptionModule(
        "spec",
        argument_spec={
            **ARGUMENTS,
            "name": {"type": "str", "required": True},
            "state": {
                "type": "str",
                "choices": ["present", "running", "paused", "stopped", "absent"],
                "default": "running",
            },
            # Ansible logs the options, and a container's variables are secret.
            "spec": {"type": "dict", "no_log": True},
            "flavor": {"type": "str"},
            "next_start": {"type": "bool", "default": False},
            "template": {"type": "str"},
            "labels": {"type": "dict"},
            "shutdown_s": {"type": "int", "default": 60},
            "timeout": {"type": "int", "default": 600},
        },
        supports_check_mode=True,
    )
    try:
        module.exit_json(**VmTask(module, module.private or {}).run())
    except ApiError as error:
        module.fail_json(msg=str(error), problem=error.problem)


if __name__ == "__main__":
    main()
