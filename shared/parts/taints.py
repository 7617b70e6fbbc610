"""Defines taints, by which nodes keep VMs away, and the tolerations of VMs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, Struct

from shared.text.names import LabelValue, Name
from shared.text.open_enum import OpenEnum

TAINTS_MAX = 16


class TaintEffect(OpenEnum):
    """REFUSE: the node gets no new VMs that do not tolerate the taint; those on it stay. AVOID: it
    gets them only if the others are a worse choice.
    """

    REFUSE = "refuse"
    AVOID = "avoid"
    UNKNOWN = "unknown"


class Taint(Struct, frozen=True, kw_only=True, gc=False):
    """A node has at most one taint of each key."""

    key: Name
    value: LabelValue = ""
    effect: TaintEffect = TaintEffect.REFUSE

    def __str__(self) -> str:
        return f"{self.key}={self.value}" if self.value else self.key


class Toleration(Struct, frozen=True, kw_only=True, gc=False):
    """``value`` null tolerates the taint whatever its value is."""

    key: Name
    value: LabelValue | None = None

    def __str__(self) -> str:
        return self.key if self.value is None else f"{self.key}={self.value}"


Tolerations = Annotated[tuple[Toleration, ...], Meta(max_length=16)]


def not_tolerated(
    taints: Iterable[Taint], tolerations: Iterable[Toleration], *, avoid: bool
) -> list[Taint]:
    """Return the taints that a VM does not tolerate: those that avoid it, or those that refuse it.

    An effect of a later release counts as a refusal.
    """
    tolerated = {(toleration.key, toleration.value) for toleration in tolerations}
    return [
        taint
        for taint in taints
        if (taint.effect is TaintEffect.AVOID) is avoid
        and not tolerated & {(taint.key, None), (taint.key, taint.value)}
    ]
