"""Records placement rules: conditions of the administrators on which nodes may take which VMs."""

from __future__ import annotations

from datetime import datetime

from shared.model import Record

# A leader asks all rules for each pair of a VM and a node.
RULES_MAX = 32
EXPRESSION_MAX = 1000


class PlacementRule(Record, frozen=True, kw_only=True):
    """A node can take a VM only if the ``expression``, in CEL, is true of the two.

    ``message`` tells users why a node was refused. A rule never changes: to change one, delete it
    and add another of that name.
    """

    name: str
    created_at: datetime
    expression: str
    message: str
