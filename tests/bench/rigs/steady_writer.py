"""Has a guest write 5 MiB a second, and measures how much of that it keeps up."""

from __future__ import annotations

from tests.bench.result import BenchResult, at_least
from tests.lab.guests.obeying_guest import ObeyingGuest
from tests.lab.link import wait_until

RATE_MIB_S = 5.0
# Writes a MiB whenever it is due, and says how many it has written. Only `dd` is a process.
_WRITER = """
dd if=/dev/urandom of=/piece bs=1M count=1 2>/dev/null
read -r up rest </proc/uptime; begun=${up%.*}${up#*.}; written=0
while [ ! -e /stop ]; do
    read -r up rest </proc/uptime; now=${up%.*}${up#*.}
    if [ $((written * 20)) -le $((now - begun)) ]; then
        dd if=/piece of=/dev/vda bs=1M count=1 seek=$((written * 7 % 1000 + 10)) \
            conv=notrunc oflag=direct 2>/dev/null
        written=$((written + 1)); echo "$now $written" >/written
    else
        usleep 20000
    fi
done
"""

# The guest's time in seconds, and how many MiB it has written.
Written = tuple[float, int]


def start_writing(guest: ObeyingGuest) -> None:
    """Return once the guest writes, all over the first GiB of its first disk."""
    guest.run("rm -f /stop /written")
    guest.start(_WRITER)
    wait_until(lambda: _look(guest) is not None, "the guest to write")


def stop_writing(guest: ObeyingGuest) -> None:
    guest.run("touch /stop")


def written(guest: ObeyingGuest) -> Written:
    while (found := _look(guest)) is None:
        pass  # the file was just being written
    return found


def kept_share(name: str, began: Written, ended: Written, share_min: float) -> BenchResult:
    """Return which part of its rate a guest has reached between two looks."""
    rate = (ended[1] - began[1]) / (ended[0] - began[0])
    return at_least(name, rate / RATE_MIB_S, "x", share_min, "of 5 MiB/s")


def _look(guest: ObeyingGuest) -> Written | None:
    words = guest.run("cat /written 2>/dev/null || true").split()
    return (int(words[0]) / 100, int(words[1])) if len(words) == len(("time", "written")) else None
