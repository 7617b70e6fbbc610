#!/usr/bin/python
"""Checks whether a replica's machine is free for OVN's databases."""

from __future__ import annotations

DOCUMENTATION = r"""
module: ovn_replica_info
short_description: Inspect OVN on a replica's machine
description:
  - Detects an unmanaged C(ovn-central), and other programs listening on the database ports.
version_added: 0.6.0
author:
  - NovaCron
options:
  record:
    description: The file that the role C(controlplane) writes before it installs the package.
    type: path
    required: true
  ports:
    description: The TCP ports of the databases, by the names of their settings.
    type: dict
    required: true
attributes:
  check_mode:
    support: full
    description: Changes nothing.
"""

EXAMPLES = r"""
- name: Check that the database ports are free
  novacron.cluster.ovn_replica_info:
    record: /etc/novacron/ovn-central.json
    ports:
      nodes_port: 6642
  register: found
"""

RETURN = r"""
is_foreign:
  description: Whether the package was installed outside this collection.
  returned: always
  type: bool
faults:
  description: One message per port that is in use.
  returned: always
  type: list
"""

import contextlib
import pwd
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.novacron.cluster.plugins.module_utils.ovn import is_installed, read_record

REPLICA_USER = "novacron"
LISTENING = "0A"


def main():
    module = AnsibleModule(
        argument_spec={
            "record": {"type": "path", "required": True},
            "ports": {"type": "dict", "required": True},
        },
        supports_check_mode=True,
    )
    taken = _ports_of_others()
    faults = [
        f"another program listens on TCP port {port}: stop it, or choose another port with "
        f"controlplane_settings: {{ovn: {{{setting}: PORT}}}}"
        for setting, port in module.params["ports"].items()
        if int(port) in taken
    ]
    is_own = read_record(module.params["record"]) is not None
    is_foreign = not is_own and is_installed(module, "ovn-central")
    module.exit_json(changed=False, is_foreign=is_foreign, faults=faults)


def _ports_of_others():
    """Return the TCP ports on which other users than the replica's listen."""
    own = None
    with contextlib.suppress(KeyError):
        own = pwd.getpwnam(REPLICA_USER).pw_uid
    tables = [table for table in map(Path, ("/proc/net/tcp", "/proc/net/tcp6")) if table.exists()]
    sockets = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
    return {
        int(local.rpartition(":")[2], 16)
        for _, local, _, state, _, _, _, user, *_ in sockets
        if state == LISTENING and int(user) != own
    }


if __name__ == "__main__":
    main()
