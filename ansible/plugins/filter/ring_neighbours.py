"""Chooses the machines with which one tests its connections."""

from __future__ import annotations

DOCUMENTATION = r"""
name: ring_neighbours
short_description: Choose the peers for a machine's connectivity test
description:
  - With up to 16 machines, returns all the others. With more, returns those 1, 2, 4, 8 ...
    places before and after this machine in the sorted ring of names (18 of 300).
  - Each machine is a neighbour of its neighbours.
version_added: 0.6.0
author:
  - NovaCron
positional: _input, name
options:
  _input:
    description: The names of all machines.
    type: list
    elements: str
    required: true
  name:
    description: One of the names.
    type: str
    required: true
"""

EXAMPLES = r"""
- ansible.builtin.debug:
    msg: "{{ ansible_play_hosts | novacron.cluster.ring_neighbours(inventory_hostname) }}"
"""

RETURN = r"""
_value:
  description: The neighbours' names, sorted.
  type: list
  elements: str
"""

ALL_PAIRS_MAX = 16


def ring_neighbours(names, name):
    """Return the neighbours of ``name``."""
    ring = sorted(names)
    if len(ring) <= ALL_PAIRS_MAX:
        return [each for each in ring if each != name]
    place = ring.index(name)
    steps = [sign << power for power in range(len(ring).bit_length()) for sign in (1, -1)]
    return sorted({ring[(place + step) % len(ring)] for step in steps} - {name})


class FilterModule:
    """Registers the filter with Ansible."""

    def filters(self):
        return {"ring_neighbours": ring_neighbours}
