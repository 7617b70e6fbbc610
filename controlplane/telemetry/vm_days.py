"""Condenses a VM's 30 days of quarter hours into a row for each day, and merges those of replicas.

A replica may have any part of a day, so a row says with a bit for each quarter hour which ones it
has. Of a quarter hour that two replicas share, the busier part counts: never less than its mean.
"""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np
from msgspec import Struct

from controlplane.telemetry.points import FIGURES, Points, breaks

DAYS = 30
QUARTER_MIN = 15
QUARTERS_A_DAY = 96
# A quarter hour is hot above this part of a VM's vCPUs.
HOT_PART = 0.9
# A quarter hour has figures if a replica has samples of this much of it.
KNOWN_S = 300.0

_DAY_MIN = QUARTER_MIN * QUARTERS_A_DAY
_BITS = ("u1", QUARTERS_A_DAY // 8)
# 56 bytes, so 1.7 kB for a VM. ``reported``: the guest has said how much memory is available.
_ROW = np.dtype(
    [
        ("day", "<u4"),
        ("known", *_BITS),
        ("hot", *_BITS),
        ("reported", *_BITS),
        ("cpu_percent", "<f4"),
        ("available_bytes", "<f4"),
        ("network_bytes", "<f4"),
        ("disk_bytes", "<f4"),
    ]
)
_CPU = FIGURES.index("cpu_percent")
_AVAILABLE = FIGURES.index("memory_available_bytes")
_NETWORK = [FIGURES.index(f"network_{way}_bytes_per_s") for way in ("receive", "transmit")]
_DISK = [FIGURES.index(f"disk_{way}_bytes_per_s") for way in ("read", "write")]
_BYTES_MAX = 1e30


class Usage(Struct, frozen=True, kw_only=True, gc=False):
    """A VM's figures of today and the 30 days before.

    Of its ``quarters`` with figures, ``hot_quarters`` were hot, and in ``reported_quarters`` the
    guest has reported its memory. ``cpu_percent_by_day`` has each day's busiest quarter hour,
    ``available_bytes`` the least of any. Network and disks are those of their busiest day.
    """

    quarters: int
    hot_quarters: int = 0
    reported_quarters: int = 0
    cpu_percent_by_day: tuple[float | None, ...]
    available_bytes: float = 0.0
    network_bytes: float = 0.0
    disk_bytes: float = 0.0

    @property
    def cpu_percent(self) -> float:
        return max((each for each in self.cpu_percent_by_day if each is not None), default=0.0)


def day_rows(quarters: Points, vcpus: int) -> bytes:
    """Return the rows of a VM's quarter hours, which may be in any order."""
    if not len(quarters):
        return b""
    order = np.argsort(quarters.minutes, kind="stable")
    minutes, covered_s = quarters.minutes[order], quarters.covered_s[order]
    days = minutes // _DAY_MIN
    starts = np.concatenate(([0], breaks(days, 0)))
    rows = np.zeros(len(starts), _ROW)
    rows["day"] = days[starts]
    places = (np.searchsorted(days[starts], days), minutes % _DAY_MIN // QUARTER_MIN)
    cpu, available = quarters.means[order, _CPU], quarters.means[order, _AVAILABLE]
    known = covered_s >= KNOWN_S
    hot = cpu > 100 * HOT_PART * vcpus
    for name, marked in (("known", known), ("hot", known & hot), ("reported", available > 0)):
        bits = np.zeros((len(rows), QUARTERS_A_DAY), np.bool_)
        bits[places] = marked
        rows[name] = np.packbits(bits, axis=1)
    rows["cpu_percent"] = np.maximum.reduceat(cpu, starts)
    # 0 is what a guest without a balloon driver reports.
    rows["available_bytes"] = np.minimum.reduceat(
        np.where(available > 0, available, np.inf), starts
    )
    for name, columns in (("network_bytes", _NETWORK), ("disk_bytes", _DISK)):
        moved = sum(quarters.means[order, column] for column in columns) * covered_s
        rows[name] = np.minimum(np.add.reduceat(moved, starts), _BYTES_MAX)
    return rows.tobytes()


def usage_of(parts: Iterable[bytes], today: int) -> Usage:
    """Return the usage in the rows of all replicas; ``today`` counts days since 1970."""
    days = np.zeros(DAYS + 1, _ROW)
    days["cpu_percent"], days["available_bytes"] = -1.0, np.inf
    for part in parts:
        rows = np.frombuffer(part, _ROW, count=len(part) // _ROW.itemsize)
        rows = rows[(rows["day"] >= today - DAYS) & (rows["day"] <= today)]
        places = rows["day"].astype(np.int64) - (today - DAYS)
        for name, merge in _MERGES.items():
            days[name][places] = merge(days[name][places], rows[name])
    least = float(days["available_bytes"].min())
    return Usage(
        quarters=int(np.unpackbits(days["known"]).sum()),
        hot_quarters=int(np.unpackbits(days["hot"]).sum()),
        reported_quarters=int(np.unpackbits(days["reported"]).sum()),
        cpu_percent_by_day=tuple(
            None if each < 0 else each for each in days["cpu_percent"].tolist()
        ),
        available_bytes=least if np.isfinite(least) else 0.0,
        network_bytes=float(days["network_bytes"].max()),
        disk_bytes=float(days["disk_bytes"].max()),
    )


def usage_in(quarters: Points, vcpus: int, today: int) -> Usage:
    """Return the usage in quarter hours that all replicas have combined."""
    return usage_of((day_rows(quarters, vcpus),), today)


_MERGES: dict[str, np.ufunc] = {
    "known": np.bitwise_or,
    "hot": np.bitwise_or,
    "reported": np.bitwise_or,
    "cpu_percent": np.maximum,
    "available_bytes": np.minimum,
    "network_bytes": np.add,
    "disk_bytes": np.add,
}
