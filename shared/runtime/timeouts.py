"""Stretches time limits on slow machines, by the factor in ``NOVACRON_TIMEOUT_FACTOR``.

Only a limit on how long a process waits for slow work may be stretched. Processes of one cluster
can have different factors, so no time from which one of them concludes what another has done may
be: heartbeats, fencing, and the waits before a VM starts elsewhere. The leader's lease is no such
time, because etcd ends it after the time that its holder has asked for.

The factor is read once, as this module is loaded, so that limits stay constants. Relay processes
load it too, so it needs only the standard library.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping

VARIABLE = "NOVACRON_TIMEOUT_FACTOR"
# With more time, the probe's guest would also finish under a KVM that is too slow for any kernel.
FACTOR_MAX = 20
EXPECTED = f"must be a whole number from 1 to {FACTOR_MAX}"


def read_factor(environ: Mapping[str, str]) -> int | None:
    """Return the factor in an environment: 1 if it is unset or empty, None if it is invalid."""
    text = environ.get(VARIABLE) or "1"
    is_valid = re.fullmatch("[1-9][0-9]?", text) and int(text) <= FACTOR_MAX
    return int(text) if is_valid else None


# Every program refuses an invalid factor as it starts: ``load_config`` and the CLI's ``run``.
TIMEOUT_FACTOR = read_factor(os.environ) or 1
