"""Makes the parts of a term of those that a test has; a loop that uses others fails."""

from __future__ import annotations

from typing import Any

from controlplane.reconcilers.term_parts import TermParts
from controlplane.registry import default_ports


def term_parts(**given: Any) -> TermParts:
    return TermParts(
        **(dict.fromkeys(TermParts.__struct_fields__) | {"ports": default_ports()} | given)
    )
