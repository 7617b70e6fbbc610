"""Decides when a running migration may have more downtime, and when it is aborted. Pure.

There is one policy, never-disrupt: QEMU switches over once it expects to need no more than the
allowed downtime, which rises in steps up to the limit of the VM or of the order. QEMU throttles the
guest only if the order allows it. A transfer that takes too long, or stops converging, is aborted,
and the guest stays on its node.
"""

from __future__ import annotations

import enum

from agent.hypervisor.port import Transfer
from shared.parts.spec_parts import USUAL_DOWNTIME_MS, MigrationSpec
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import GIB

# The steps begin at half of QEMU's own limit of 300 ms: most guests never need more.
DOWNTIME_FIRST_MS = 150
DOWNTIME_STEPS = 5
# The first passes copy everything once; only later ones show whether the guest writes faster than
# the link carries.
PASSES_BEFORE_STEPS = 3
STEP_COOLDOWN_S = 10.0
# A transfer without progress for this long will not converge.
STALL_LIMIT_S = 150.0 * TIMEOUT_FACTOR
# Auto-converge raises its throttle every second pass, up to this share of the guest's CPU time.
THROTTLE_MAX_PERCENT = 99
# TLS 1.3 renews its key every 2**24 records, and QEMU sends two for each page of 4 KiB. After the
# second renewal, the source's QEMU crashes at the switchover (QEMU issue 1937).
REKEY_BYTES = 64 * GIB
# The time until the next poll's abort takes effect, if QEMU answers slowly.
_REACTION_S = 4.0


class AbortReason(enum.Enum):
    TIMED_OUT = "timed out"
    STALLED = "stalled"
    TLS_LIMIT = "came close to 64 GiB of memory, after which QEMU can crash with TLS 1.3"


def downtime_limit_ms(spec: MigrationSpec, *, rebalances: bool) -> int:
    """Return a VM's longest pause; for the balancer never more than that of other VMs."""
    return min(spec.max_downtime_ms, USUAL_DOWNTIME_MS) if rebalances else spec.max_downtime_ms


def nears_rekey(transfer: Transfer, downtime_ms: int) -> bool:
    """Return whether a transfer could reach REKEY_BYTES if it is not aborted now."""
    # The link may become faster, and QEMU underestimates what it sends while the guest is paused.
    ahead_bytes = _REACTION_S * max(transfer.bytes_per_s, GIB)
    last_bytes = 2 * transfer.bytes_per_s * downtime_ms / 1000
    sent_bytes = transfer.serial_bytes
    return sent_bytes > 0 and sent_bytes + ahead_bytes + last_bytes >= REKEY_BYTES


class Convergence:
    """Follows one transfer; times are seconds on the caller's clock.

    ``may_rekey``: its connection may use TLS 1.3. ``throttles``: it runs with auto-converge.
    """

    def __init__(
        self,
        *,
        max_downtime_ms: int,
        timeout_s: float,
        began_s: float,
        may_rekey: bool = False,
        throttles: bool = False,
    ) -> None:
        self._throttles = throttles
        self._may_rekey = may_rekey
        self._limit_ms = max_downtime_ms
        self._end_s = began_s + timeout_s
        self.downtime_ms = min(DOWNTIME_FIRST_MS, max_downtime_ms)
        self._raised_s = began_s
        self._least: int | None = None
        self._least_s = began_s
        self._passes = self._bytes_done = 0

    def take(self, transfer: Transfer, now_s: float) -> AbortReason | None:
        """Evaluate the transfer's new state; then ``downtime_ms`` is the allowed downtime."""
        self._measure(transfer, now_s)
        if now_s >= self._end_s:
            return AbortReason.TIMED_OUT
        if now_s - self._least_s >= STALL_LIMIT_S:
            return AbortReason.STALLED
        cooled_down = now_s - self._raised_s >= STEP_COOLDOWN_S
        if transfer.iteration >= PASSES_BEFORE_STEPS and cooled_down:
            self._raise(now_s)
        if self._may_rekey and nears_rekey(transfer, self.downtime_ms):
            return AbortReason.TLS_LIMIT
        return None

    def _measure(self, transfer: Transfer, now_s: float) -> None:
        """Record when the remaining data of the present phase last reached a new minimum."""
        # While the destination prepares, libvirt reports nothing; disks come first, then memory.
        unknown = transfer.bytes_total == 0
        memory_begins = self._passes == 0 and transfer.iteration > 0
        is_flowing = transfer.bytes_done > self._bytes_done
        if unknown or memory_begins or (is_flowing and self._has_help_left(transfer)):
            self._least, self._least_s = None, now_s
        if not unknown and (self._least is None or transfer.bytes_remaining < self._least):
            self._least, self._least_s = transfer.bytes_remaining, now_s
        self._passes, self._bytes_done = transfer.iteration, transfer.bytes_done

    def _has_help_left(self, transfer: Transfer) -> bool:
        """Return whether the throttle, or a downtime limit above the usual one, can still rise.

        Both rise only after whole passes, and one pass of a large guest can outlast STALL_LIMIT_S.
        """
        if self._throttles and transfer.throttle_percent < THROTTLE_MAX_PERCENT:
            return True
        return self._limit_ms > max(self.downtime_ms, USUAL_DOWNTIME_MS)

    def _raise(self, now_s: float) -> None:
        first_ms = min(DOWNTIME_FIRST_MS, self._limit_ms)
        step_ms = max(1, (self._limit_ms - first_ms) // DOWNTIME_STEPS)
        if self.downtime_ms < self._limit_ms:
            self.downtime_ms = min(self._limit_ms, self.downtime_ms + step_ms)
            self._raised_s = now_s
