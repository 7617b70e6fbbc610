"""Records a span for each call of libvirt that an operation causes."""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager
from types import FrameType

from shared.runtime.span_data import Attributes, SpanKind
from shared.runtime.spans import NO_SPAN, current_parent, span
from shared.runtime.tracing import log_fields


def libvirt_span() -> AbstractContextManager[None]:
    """Return a span with the name of the driver's method that the agent has called.

    Most functions that run in libvirt's threads are lambdas, so the name comes from the stack.
    """
    if current_parent() is None:
        return NO_SPAN
    outermost = sys._getframe(1)
    frame: FrameType | None = outermost
    while frame is not None:
        if frame.f_globals.get("__name__", "").startswith("agent.libvirt."):
            outermost = frame
        frame = frame.f_back
    code = outermost.f_code
    attributes: Attributes = {
        "code.function.name": f"{outermost.f_globals['__name__']}.{code.co_qualname}"
    }
    if vm_id := log_fields().get("vm"):
        attributes["novacron.vm.id"] = vm_id
    return span(f"libvirt {code.co_name.lstrip('_')}", SpanKind.CLIENT, attributes)
