"""Tiny guests that talk to each other, and what their consoles say about it.

    cmdline = talking(dhcp="eth0", peers=("10.0.0.12",))
    talk = Talk(lambda: novacron("vm", "logs", "a"), "10.0.0.12")
    mark = talk.mark()
    ...                       # a fault
    assert talk.since(mark).lost == 0

A guest dates answers by its own clock, which stands still while it moves: so the one that asks
stays where it is. Each line ends in a full stop, so that half a line is never taken for a whole.
"""

from __future__ import annotations

import itertools
import re
import time
from collections.abc import Callable, Sequence

from msgspec import Struct

from tests.lab.guests.guest_image import QUICK_BOOT
from tests.lab.layout import LabError

# More would spoil more guests as they move (see PULSE_S in `migration_cell.py`).
PERIOD_S = 0.1
FALSE_MAC = "52:54:00:fa:15:e0"
# A boot takes four seconds of a processor, which others may need, too.
ANSWER_LIMIT_S = 120.0
POLL_S = 0.1
# Open vSwitch in user space computes no checksum that a guest leaves to its card.
_NO_OFFLOAD = "virtio_net.csum=0 virtio_net.gso=0"

_ANSWER = re.compile(r"^answer (\S+) (\d+) ([\d.]+) \.", re.MULTILINE)
_LEASE = re.compile(r"^lease (\S+) mtu=(\d*) router=(\S*) dns=(.*) \.", re.MULTILINE)
_CARD = re.compile(r"^card \S+ mtu (\d+) \.", re.MULTILINE)
_LARGE = re.compile(r"^large (\d+) \.", re.MULTILINE)
_NEIGHBOUR = re.compile(r"^neighbour (\S+) (\S+) \.", re.MULTILINE)
_BOOT = re.compile(r"^boot [\d.]+", re.MULTILINE)


def talking(
    *,
    address: str = "",
    dhcp: str = "",
    peers: Sequence[str] = (),
    period_s: float = PERIOD_S,
    large: str = "",
    pose: tuple[str, str] | None = None,
    neighbours: bool = False,
) -> str:
    """Return the kernel's command line of a guest that answers pings, and does what is asked.

    Its first NIC has ``address``, with a prefix length; the NIC ``dhcp``, such as eth0, asks for
    one. It pings each of ``peers`` all the time, and ``large`` once with a packet of its NIC's MTU.
    ``pose`` is a peer and a false address: the guest calls the peer honestly, then from that
    address, then from FALSE_MAC. ``neighbours``: it prints the senders that it has heard of.
    """
    switches = {"address": address, "dhcp": dhcp, "large": large, "pose": ""}
    if pose is not None:
        switches["pose"] = ",".join((*pose, FALSE_MAC))
    words = [QUICK_BOOT, "loglevel=1", _NO_OFFLOAD, "nova.pulse=0.5", f"nova.talk={period_s}"]
    words += [f"nova.{name}={value}" for name, value in switches.items() if value]
    words += [f"nova.peer={peer}" for peer in peers]
    return " ".join([*words, "nova.neighbours"] if neighbours else words)


class Lease(Struct, frozen=True):
    """DHCP's answer; ``mtu`` is 0 and ``router`` empty if it has none."""

    address: str
    mtu: int
    router: str
    dns: tuple[str, ...]


class Answer(Struct, frozen=True):
    """The answer to the ping with this number, ``at_s`` seconds after the asking guest's boot."""

    number: int
    at_s: float


class Heard(Struct, frozen=True):
    """Counts of pings over some time. ``most_lost`` is the longest row of lost ones."""

    sent: int
    lost: int
    most_lost: int
    twice: int
    longest_silence_s: float

    def __str__(self) -> str:
        return (
            f"{self.lost} of {self.sent} pings lost, {self.twice} answered twice, "
            f"longest silence {self.longest_silence_s:.2f} s"
        )


class Report:
    """All that a guest has said since its last boot, from the text of its console."""

    def __init__(self, console: str) -> None:
        self._text = _BOOT.split(console)[-1]

    @property
    def card_mtu(self) -> int | None:
        """The MTU that its NIC had before the guest did anything."""
        found = _CARD.search(self._text)
        return int(found[1]) if found else None

    @property
    def lease(self) -> Lease | None:
        found = _LEASE.search(self._text)
        if found is None:
            return None
        return Lease(found[1], int(found[2] or 0), found[3], tuple(found[4].split()))

    @property
    def large_bytes(self) -> int | None:
        """The size of the large packet, once that was answered."""
        found = _LARGE.search(self._text)
        return int(found[1]) if found else None

    @property
    def has_posed(self) -> bool:
        return "\nposed ." in self._text

    @property
    def neighbours(self) -> set[tuple[str, str]]:
        """Each address with each MAC that it had; zeros stand for one that was never resolved."""
        return set(_NEIGHBOUR.findall(self._text))

    def answers(self, peer: str) -> list[Answer]:
        found = _ANSWER.findall(self._text)
        return [Answer(int(number), float(at)) for who, number, at in found if who == peer]


class Talk:
    """The pings of one guest to one ``peer``; ``console`` returns the text of the guest's."""

    def __init__(self, console: Callable[[], str], peer: str) -> None:
        self._console = console
        self.peer = peer

    def answers(self) -> list[Answer]:
        return Report(self._console()).answers(self.peer)

    def mark(self, limit_s: float = ANSWER_LIMIT_S) -> Answer:
        """Wait until the peer answers once more, and return that answer. Raises LabError."""
        # The first new line may tell of an answer that came before this call.
        known = set(self.answers())
        deadline = time.monotonic() + limit_s
        while len(found := [each for each in self.answers() if each not in known]) < 2:
            if time.monotonic() > deadline:
                raise LabError(f"{self.peer} has not answered for {limit_s:.0f} s")
            time.sleep(POLL_S)
        return found[-1]

    def since(self, mark: Answer, limit_s: float = ANSWER_LIMIT_S) -> Heard:
        """Wait until the peer answers once more, and return what was heard from a mark on."""
        self.mark(limit_s)
        answers = self.answers()
        if mark not in answers:
            raise LabError(f"the guest that pings {self.peer} has booted since {mark}")
        later = answers[answers.index(mark) :]
        numbers = [answer.number for answer in later if answer.number >= mark.number]
        distinct = sorted(set(numbers))
        holes = [after - before - 1 for before, after in itertools.pairwise(distinct)]
        return Heard(
            sent=distinct[-1] - mark.number,
            lost=sum(holes),
            most_lost=max(holes, default=0),
            twice=len(numbers) - len(distinct),
            longest_silence_s=max(b.at_s - a.at_s for a, b in itertools.pairwise(later)),
        )
