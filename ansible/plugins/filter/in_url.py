"""Formats an address for a URL."""

from __future__ import annotations

DOCUMENTATION = r"""
name: in_url
short_description: Format an address for a URL
description:
  - Shortens an IPv6 address and puts it in brackets; returns anything else unchanged.
version_added: 0.5.0
author:
  - NovaCron
positional: _input
options:
  _input:
    description: An IP address or a name.
    type: str
    required: true
  port:
    description: Return a complete https URL with this port.
    type: int
  listens:
    description: Return the listen address for a server. For a DNS name, this is 0.0.0.0.
    type: bool
    default: false
"""

EXAMPLES = r"""
# https://[fd00::11]:8443
- ansible.builtin.debug:
    msg: "{{ 'fd00::11' | novacron.cluster.in_url(8443) }}"
"""

RETURN = r"""
_value:
  description: The formatted address, or the URL.
  type: str
"""

import ipaddress


def in_url(address, port=None, listens=False):
    """Return the formatted address or URL; `machine_faults` reports invalid addresses."""
    try:
        found = ipaddress.ip_address(str(address))
        written = f"[{found}]" if found.version == 6 else address
    except ValueError:
        written = "0.0.0.0" if listens else address
    return written if port is None else f"https://{written}:{port}"


class FilterModule:
    """Registers the filter with Ansible."""

    def filters(self):
        return {"in_url": in_url}
