"""The gates of standbys: what an increment costs beside the first copy, and what guests notice.

A transfer's time is the leader's, from its first order until the copy is compared and flushed.
"""

from __future__ import annotations

import contextlib
import os
import random
import signal
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from controlplane.cli.core.client import path_of
from controlplane.cli.vm.state import node_of
from sdk.views.standby import StandbyCopyView, VmCopiesView
from shared.model import DiskSpec
from shared.parts.spec_parts import DiskSource
from shared.text.units import GIB, MIB
from tests.bench.result import BenchResult, at_most, figure
from tests.bench.rigs.qemu_convert import largest_file, qemu_convert_s
from tests.bench.rigs.steady_writer import kept_share, start_writing, stop_writing, written
from tests.lab.api import LabApi
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.obeying_guest import ObeyingGuest, obeying_vm
from tests.lab.link import wait_until
from tests.lab.nodes import LightNode
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import virsh
from tests.lab.processes import send
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.standby_vm import files_on

NAME = "protected"
DATA_BYTES = 2 * GIB
PIECE_BYTES = 64 * MIB
CHANGED_SHARE = 0.05
INCREMENTS = 3
RATIO_MAX = 0.4
# The baseline depends on the disk and the transfer on the CPU: 4.0 to 5.9 were measured.
FIRST_FACTOR_MAX = 6.0
SHARE_MIN = 0.9
WATCHED_S = 20.0
TRANSFER_LIMIT_S = 300.0
POLL_S = 0.25
_DEVICE = "/machine/peripheral/virtio-disk0/virtio-backend"


class _Protected:
    """A running VM with 2 GiB of data."""

    def __init__(self, lab: Lab, api: LabApi) -> None:
        self.api, self.novacron = api, Novacron(lab.state())
        with tempfile.NamedTemporaryFile() as content:
            for _ in range(DATA_BYTES // PIECE_BYTES):
                content.write(os.urandom(PIECE_BYTES))
            content.flush()
            api.add_image(NAME, Path(content.name))
        disk = DiskSpec(name="root", size_gib=4, source=DiskSource(image=NAME, copy=True))
        made = succeeded(api.wait(api.create_vm(obeying_vm(NAME, disk))))
        self.guest = ObeyingGuest(lab.node(node_of(api.vm(NAME))), made.target)
        self.guest.wait_for_agent()
        self.away = next(node for node in lab.nodes if node is not self.guest.node)
        os.sync()  # the flush of the first copy would include that of the image

    def copies(self) -> tuple[StandbyCopyView, ...]:
        return self.api.client.get_as(VmCopiesView, path_of("vms", NAME, "standby")).copies

    def copy_after(self, *command: str) -> StandbyCopyView:
        """Return the next copy after a command."""
        known, deadline = {each.id for each in self.copies()}, time.monotonic() + TRANSFER_LIMIT_S
        self.novacron("standby", *command)
        while not (new := [each for each in self.copies() if each.id not in known]):
            assert time.monotonic() < deadline, "no copy was made"
            time.sleep(POLL_S)
        return new[0]

    def change(self, rng: random.Random) -> None:
        """Write 5 % of the data, a MiB at a time."""
        places = rng.sample(range(1, DATA_BYTES // MIB), int(CHANGED_SHARE * DATA_BYTES / MIB))
        for place in places:
            command = f'qemu-io -d {_DEVICE} "write -P {rng.randrange(1, 256)} {place}M 1M"'
            virsh(self.guest.node, "qemu-monitor-command", "--hmp", self.guest.domain, command)


def run() -> list[BenchResult]:
    """Measure all, and hold it against the gates."""
    with Lab(LabPlan(nodes=2, guest_agent=True)) as lab, contextlib.closing(lab.api()) as api:
        vm = _Protected(lab, api)
        return [*_transfers(vm), *_writes(vm)]


def _transfers(vm: _Protected) -> list[BenchResult]:
    convert_s = qemu_convert_s(largest_file(vm.guest.node))
    first_s = vm.copy_after("create", NAME, "--vm", NAME, "--every", "1h").took_s or 0.0
    rng, later_s = random.Random(5), []
    for _ in range(INCREMENTS):
        vm.change(rng)
        copy = vm.copy_after("set", NAME, "--every", "5s")
        vm.novacron("standby", "set", NAME, "--every", "1h")
        assert not copy.why_whole, copy.why_whole
        assert copy.sent_bytes > 0.99 * CHANGED_SHARE * DATA_BYTES, "the copy has all changes"
        later_s.append(copy.took_s or 0.0)
    increment_s = statistics.median(later_s)
    return [
        figure("first transfer of 2 GiB to a standby", first_s, "s"),
        at_most("first transfer, of qemu-img convert", first_s / convert_s, "x", FIRST_FACTOR_MAX),
        figure("transfer after 5 % of change", increment_s, "s"),
        at_most(
            "transfer after 5 % of change, of the first", increment_s / first_s, "x", RATIO_MAX
        ),
    ]


def _writes(vm: _Protected) -> list[BenchResult]:
    guest = vm.guest
    vm.novacron("standby", "rm", NAME, "--yes")
    wait_until(lambda: not files_on(vm.away), "the copies to be gone", limit_s=TRANSFER_LIMIT_S)
    start_writing(guest)
    began = written(guest)
    vm.copy_after("create", NAME, "--vm", NAME, "--every", "5s")
    copied = written(guest)
    time.sleep(WATCHED_S)
    watched, there = written(guest), set(files_on(vm.away))
    wait_until(lambda: not there.issuperset(files_on(vm.away)), "a transfer to be under way")
    with _hung(vm.away):
        stood = written(guest)
        time.sleep(WATCHED_S)
        ended = written(guest)
    stop_writing(guest)
    return [
        kept_share("writes during a whole transfer", began, copied, SHARE_MIN),
        kept_share("writes with a transfer every 5 s", copied, watched, SHARE_MIN),
        kept_share("writes while the standby's node hangs", stood, ended, SHARE_MIN),
    ]


@contextlib.contextmanager
def _hung(node: LightNode) -> Iterator[None]:
    processes = node.processes()
    for key in processes:
        send(key, signal.SIGSTOP)
    try:
        yield
    finally:
        for key in processes:
            send(key, signal.SIGCONT)
