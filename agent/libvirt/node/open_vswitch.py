"""Watches the Open vSwitch to which libvirt connects the NICs of overlay networks.

libvirt gives a switch that is dead or hangs 5 s to take a port, and 5 s more to drop it again.
Meanwhile it lists no domains and gives no statistics. So the agent starts no such guest while it
knows of a fault, and takes a start that has failed this way as one.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager

from agent.hypervisor.ovn_faults import OvnFault, cannot_connect, is_switch_down, with_faults
from agent.libvirt.settings import LibvirtSettings
from shared.errors import HypervisorError
from shared.parts.ovn import INTEGRATION_BRIDGE, OvnFacts
from shared.runtime.retry import backoff_delay

# For so long a refused port counts as a fault, if nothing shows its cause: only another start tells
# whether that has ended. The time doubles with each start that fails again.
REFUSAL_FIRST_S = 5.0
REFUSAL_MAX_S = 60.0
# In libvirt's message, which has no code of its own.
_REFUSAL = f"to OVS bridge {INTEGRATION_BRIDGE}"


class OpenVswitch:
    def __init__(self, settings: LibvirtSettings) -> None:
        self._host = None
        if settings.ovn is not None:
            from agent.ovn_host import OvnHost  # other nodes save its memory

            self._host = OvnHost(settings.ovn, settings.network_dir)
        self._checking = asyncio.Lock()
        self._refusals = 0
        self._refused_until_s = -math.inf

    async def facts(self) -> OvnFacts | None:
        """Return the facts of OVN; None on a node without it."""
        host = self._host
        if host is None:
            return None
        async with self._checking:
            facts, faults = await asyncio.to_thread(host.read)
        if is_switch_down(faults):
            self._refused_until_s = -math.inf  # the cause shows, and so will its end
        elif asyncio.get_running_loop().time() < self._refused_until_s:
            faults |= {OvnFault.PORT_REFUSED}
        return with_faults(facts, faults)

    @contextmanager
    def plugging(self) -> Iterator[None]:
        """Raise SwitchUnavailable instead of libvirt's error if the switch has not taken a port."""
        try:
            yield
        except HypervisorError as error:
            if self._host is None or _REFUSAL not in str(error):
                raise
            self._note_refusal()
            raise cannot_connect(f"{OvnFault.PORT_REFUSED.value} ({error})") from error

    def _note_refusal(self) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s < self._refused_until_s:
            return  # begun beside the start that failed first
        is_again = now_s - self._refused_until_s < REFUSAL_MAX_S
        self._refusals = self._refusals + 1 if is_again else 1
        delay_s = backoff_delay(self._refusals, REFUSAL_FIRST_S, REFUSAL_MAX_S)
        self._refused_until_s = now_s + delay_s
