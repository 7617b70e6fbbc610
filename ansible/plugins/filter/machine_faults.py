"""Checks whether a machine's name and address are valid in a cluster."""

from __future__ import annotations

DOCUMENTATION = r"""
name: machine_faults
short_description: Check a machine's name and address
description:
  - Applies the rules of C(novacron init) and of the control plane before anything is installed.
version_added: 0.5.0
author:
  - NovaCron
positional: _input
options:
  _input:
    description: The machine's name.
    type: str
    required: true
  address:
    description: The address at which other machines reach it; not checked if omitted.
    type: str
"""

EXAMPLES = r"""
- ansible.builtin.assert:
    that: inventory_hostname | novacron.cluster.machine_faults(novacron_address) | length == 0
"""

RETURN = r"""
_value:
  description: One message per error; empty if there are none.
  type: list
  elements: str
"""

import ipaddress
import re

NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?")
# The format of IDs: a kind, a hyphen, and 26 digits in base 32.
ID = re.compile(r"[a-z]+(-[a-z]+)*-[0-9a-v]{26}")
LABEL = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")


def machine_faults(name, address=None):
    """Return the faults of a name and an address, each with a correction."""
    faults = []
    if not NAME.fullmatch(str(name)) or ID.fullmatch(str(name)):
        faults.append(
            f"the name {name!r} is invalid: use at most 63 lowercase letters, digits, dots and "
            "hyphens, with a letter or digit at both ends, and rename the machine in the inventory"
        )
    if address is not None and not is_address(str(address)):
        faults.append(
            f"novacron_address {address!r} is invalid: use one IP address or DNS name that the "
            "other machines can reach, without a port, brackets or https://"
        )
    return faults


def is_address(text):
    """Return whether a text is a valid IP address or DNS name, without a port."""
    try:
        found = ipaddress.ip_address(text)
    except ValueError:
        labels = text.removesuffix(".").split(".")
        is_name = len(text) <= 253 and all(LABEL.fullmatch(label) for label in labels)
        return is_name and not labels[-1].isdigit()
    return not (found.is_unspecified or found.is_multicast or "%" in text)


class FilterModule:
    """Registers the filter with Ansible."""

    def filters(self):
        return {"machine_faults": machine_faults}
