"""The gates of container images: their conversion, and the boot of a VM from one.

``convert``: CPU time of all child processes, for an image of this machine's files; against
``gzip -dc | sqfstar`` of the same files in one archive, with the same compressor.

``boot``: from QEMU's start to the program's first output; against the tiny guest, with the same
devices and memory, until it has loaded its drivers and prints its first count.

Both sides take turns, in an order that alternates.
"""

from __future__ import annotations

import asyncio
import gzip
import os
import resource
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from controlplane.images.oci.job import convert
from shared.parts.containers import CMDLINE, INITRD, KERNEL, MEMORY_MIB_MIN, encode_settings
from shared.text.units import GIB, KIB, MIB
from tests.bench.bootstrap import upper_bound
from tests.bench.result import BenchResult, figure
from tests.lab.guests import guest_image
from tests.worlds.core.container_images import Entry, Layout, busybox_layer, entry, tar_of

# Programs, libraries and many small files, as in an image of a distribution with an interpreter.
LAYERS = (
    ("/usr/bin", 50 * MIB),
    ("/usr/lib/x86_64-linux-gnu", 80 * MIB),
    ("/usr/share", 30 * MIB),
    ("/usr/lib/python3", 40 * MIB),
)
# A few large files would fill a layer, and hide the cost of entries.
FILE_BYTES_MAX = 4 * MIB
PAIRS = 11
CONVERT_RATIO_MAX = 2.5
BOOT_RATIO_MAX = 1.5
BOOT_LIMIT_S = 120
MAC = "52:54:00:12:34:56"
SEED = (("root", "root"), ("hostname", "bench"), ("nic", f"{MAC} - 192.0.2.2/24 -"))
PLAIN = "gzip -dc files.tar.gz | sqfstar -force -quiet -no-progress -comp lz4 -processors 2 plain"


def run() -> list[BenchResult]:
    """Measure both, and hold them against their gates."""
    with tempfile.TemporaryDirectory(prefix="novacron-bench-") as name:
        folder = Path(name)
        return [*_write_image(folder), *_conversions(folder), *_boots(folder)]


def _write_image(folder: Path) -> list[BenchResult]:
    layers = [busybox_layer("echo"), *(list(_files(*layer)) for layer in LAYERS)]
    (folder / "image.tar").write_bytes(Layout(*layers, Cmd=["/bin/echo", "running"]).archive())
    entries = [each for layer in layers for each in layer]
    # At the level of the image's layers.
    (folder / "files.tar.gz").write_bytes(gzip.compress(tar_of(entries), 1))
    return [
        figure("containers.image.entries", len(entries), "entries"),
        figure("containers.image.size", sum(len(data) for _, data in entries) / MIB, "MiB"),
    ]


def _files(top: str, size_bytes: int) -> Iterator[Entry]:
    """Yield a directory's first entries, until they have this size."""
    for directory, below, names in os.walk(top):
        below.sort()
        yield entry(directory[1:], kind=tarfile.DIRTYPE)
        for path in (Path(directory, name) for name in sorted(names)):
            if path.is_symlink():
                yield entry(str(path)[1:], kind=tarfile.SYMTYPE, linkname=str(path.readlink()))
            elif path.is_file() and path.stat().st_size <= FILE_BYTES_MAX:
                yield entry(str(path)[1:], path.read_bytes())
                size_bytes -= path.stat().st_size
                if size_bytes <= 0:
                    return


def _conversions(folder: Path) -> list[BenchResult]:
    def ours() -> None:
        with (
            (folder / "image.tar").open("rb") as source,
            tempfile.TemporaryFile(dir=folder) as spool,
            (folder / "root").open("w+b") as output,
        ):
            asyncio.run(convert(source, spool, output, None, bytes_max=GIB))

    def plain() -> None:
        subprocess.run(("bash", "-o", "pipefail", "-c", PLAIN), cwd=folder, check=True)

    sides = partial(_children_cpu_s, ours), partial(_children_cpu_s, plain)
    return _compare("convert", *sides, "gzip_sqfstar", CONVERT_RATIO_MAX)


def _children_cpu_s(work: Callable[[], None]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    work()
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def _boots(folder: Path) -> list[BenchResult]:
    """Boot the disk that the last conversion has written."""
    build = (sys.executable, "-m", "agent.containers", folder)
    subprocess.run(build, check=True, stdout=subprocess.DEVNULL)
    os.truncate(folder / "root", 10 * GIB)
    (folder / "seed").write_bytes(encode_settings(SEED).ljust(256 * KIB, b"\0"))
    tiny = guest_image.ensure_guest_artefacts()
    ours = partial(_boot_s, folder, folder / KERNEL, folder / INITRD, CMDLINE, b"running")
    theirs = partial(
        _boot_s,
        folder,
        tiny / guest_image.KERNEL_NAME,
        tiny / guest_image.INITRD_NAME,
        f"{guest_image.QUICK_BOOT} nova.no_count nova.address=192.0.2.2/24",
        b"count 1",
    )
    return _compare("boot", ours, theirs, "tiny_guest", BOOT_RATIO_MAX)


def _boot_s(folder: Path, kernel: Path, initrd: Path, cmdline: str, awaited: bytes) -> float:
    command = (
        *("timeout", str(BOOT_LIMIT_S), "qemu-system-x86_64", "-M", "q35", "-accel", "tcg"),
        *("-m", str(MEMORY_MIB_MIN), "-display", "none", "-serial", "stdio", "-no-reboot"),
        *("-nic", f"user,restrict=on,model=virtio-net-pci,mac={MAC}"),
        *("-drive", "file=root,format=raw,if=none,id=root,discard=unmap"),
        *("-drive", "file=seed,format=raw,if=none,id=seed,readonly=on"),
        *("-device", "virtio-blk-pci,drive=root,serial=root"),
        *("-device", "virtio-blk-pci,drive=seed,serial=seed"),
        *("-kernel", str(kernel), "-initrd", str(initrd), "-append", cmdline),
    )
    console = b""
    began_s = time.monotonic()
    with subprocess.Popen(
        command,
        cwd=folder,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as qemu:
        try:
            for line in qemu.stdout or ():
                if line.strip() == awaited:
                    return time.monotonic() - began_s
                console += line
        finally:
            qemu.terminate()
    raise AssertionError(f"the guest did not print {awaited!r}: {console[-2000:]!r}")


def _compare(
    name: str, ours: Callable[[], float], theirs: Callable[[], float], baseline: str, limit: float
) -> list[BenchResult]:
    ours_s: list[float] = []
    theirs_s: list[float] = []
    sides = [(ours, ours_s), (theirs, theirs_s)]
    for _ in range(PAIRS):
        for measure, times_s in sides:
            times_s.append(measure())
        sides.reverse()
    ratios = [o / t for o, t in zip(ours_s, theirs_s, strict=True)]
    bound = upper_bound(ratios)
    return [
        figure(f"containers.{name}.novacron_median", statistics.median(ours_s), "s"),
        figure(f"containers.{name}.{baseline}_median", statistics.median(theirs_s), "s"),
        figure(f"containers.{name}.ratio_median", statistics.median(ratios), "x"),
        BenchResult(
            name=f"containers.{name}.ratio",
            value=round(bound, 3),
            unit="x",
            gate=f"at most {limit} (95 % upper bound of the median of {PAIRS} pairs)",
            holds=bound <= limit,
        ),
    ]
