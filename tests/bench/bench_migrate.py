"""The migrate gate: from the API request to its operation's end, against `virsh migrate --p2p`.

Two guests of the same definition run at a time; only one is managed by NovaCron. They are
moved to and fro between the same two nodes, one after the other, in an order that alternates. Our
side is a client's: HTTPS request, then a long poll; it includes the plan, the pre-flight on both
nodes, five fenced commits, both relays, and the clean-up of the source. virsh's side is the process
`virsh migrate` with the flags that our agents use, through a plain relay that is open before the
clock starts. Both ask for TLS, and begin with the same downtime limit, half of QEMU's own: with
less allowed, QEMU makes another pass over an idle guest's memory now and then, for which the two
would differ by half a second.

Two guests of one definition move at speeds of their own for as long as they live: between two such
guests medians differed by up to 200 ms, in either direction, of which QEMU's own count had all. So
the pairs are spread over several couples of guests.
"""

from __future__ import annotations

import re
import statistics
import subprocess
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from lxml import etree
from msgspec import Struct

from agent.migration.convergence import DOWNTIME_FIRST_MS
from controlplane.cli.vm.state import node_of
from shared.model import BootSpec, NicSpec, VmSpec
from tests.bench.bootstrap import upper_bound
from tests.bench.result import BenchResult, figure
from tests.lab.api import LabApi
from tests.lab.cluster import Lab, LabPlan
from tests.lab.network import throttled
from tests.lab.scenarios.byte_relay import ByteRelay
from tests.lab.scenarios.migration_network import MigrationNetwork
from tests.lab.scenarios.virsh_migration import VirshMigration

# The difference of one pair has a standard deviation of 500 ms, nearly all of it QEMU's transfer.
COUPLES = 6
PAIRS_PER_COUPLE = 18
PAIRS = COUPLES * PAIRS_PER_COUPLE
# A guest's first move also makes what the later ones find.
WARM_UP_PAIRS = 1
EXTRA_MAX_MS = 300.0
MEMORY_MIB = 192
NAME = "bench"
TWIN_NAME = "bench-virsh"
TWIN_UUID = "5f0c1d52-51c6-4bb5-9b1c-6e6f76616302"
TWIN_MAC = "52:00:00:00:be:1c"
# A guest under emulation has booted in this time, and idles.
BOOT_S = 15.0
SPEC = VmSpec(
    vcpus=1,
    memory_mib=MEMORY_MIB,
    boot=BootSpec(kernel="tiny-kernel", initrd="tiny-initrd", cmdline="console=ttyS0"),
    nics=(NicSpec(network="lan"),),
)
# Each round has two migrations of either kind. On the ordinary network, one would take a minute.
NETWORK_ROUNDS = 10
ORDINARY_MBIT_PER_S = 10
SLOWDOWN_MAX_PERCENT = 20.0


class VmBody(Struct, frozen=True, kw_only=True):
    name: str
    spec: VmSpec


class Pair(Struct, frozen=True, kw_only=True):
    """Durations of the two migrations of a pair."""

    novacron_ms: float
    virsh_ms: float
    novacron_downtime_ms: float
    virsh_downtime_ms: float


def run() -> list[BenchResult]:
    """Measure, and hold the difference against the gate."""
    with Lab(LabPlan(nodes=2)) as lab, ExitStack() as stack:
        api = lab.api()
        stack.callback(api.close)
        ways = {
            (a.name, b.name): stack.enter_context(ByteRelay(lab, a, b)).uri
            for a in lab.nodes
            for b in lab.nodes
            if a is not b
        }
        pairs = [pair for _ in range(COUPLES) for pair in _couple(lab, api, ways)]
    return [*_evaluated(pairs), *run_network()]


def run_network() -> list[BenchResult]:
    """Migrate a guest through a migration network, with and without a slow ordinary network."""
    times: dict[bool, list[float]] = {False: [], True: []}
    with Lab(LabPlan(nodes=2)) as lab, closing(lab.api()) as api:
        MigrationNetwork(lab)
        api.wait(api.create_vm(VmBody(name=NAME, spec=SPEC)))
        time.sleep(BOOT_S)
        _there_and_back_ms(lab, api, is_throttled=False)
        for number in range(NETWORK_ROUNDS):
            for is_throttled in (bool(number % 2), not number % 2):
                times[is_throttled] += _there_and_back_ms(lab, api, is_throttled=is_throttled)
    usual_ms, throttled_ms = statistics.median(times[False]), statistics.median(times[True])
    percent = 100 * (throttled_ms / usual_ms - 1)
    return [
        figure("migrate.network_median", usual_ms, "ms"),
        figure("migrate.network_throttled_median", throttled_ms, "ms"),
        BenchResult(
            name="migrate.network_slowdown",
            value=round(percent, 1),
            unit="%",
            gate=f"at most {SLOWDOWN_MAX_PERCENT:.0f}",
            holds=percent <= SLOWDOWN_MAX_PERCENT,
        ),
    ]


def _there_and_back_ms(lab: Lab, api: LabApi, *, is_throttled: bool) -> list[float]:
    with ExitStack() as stack:
        for node in lab.nodes if is_throttled else ():
            stack.enter_context(throttled(node.name, mbit_per_s=ORDINARY_MBIT_PER_S))
        home = node_of(api.vm(NAME))
        away = next(node.name for node in lab.nodes if node.name != home)
        return [_novacron_ms(api, name)[0] for name in (away, home)]


def _couple(lab: Lab, api: LabApi, ways: dict[tuple[str, str], str]) -> list[Pair]:
    """Boot two guests, move them to and fro, and end them."""
    _start_both(lab, api)
    time.sleep(BOOT_S)
    pairs = []
    at = 0  # both start on the first node, and are always on the same one
    for number in range(WARM_UP_PAIRS + PAIRS_PER_COUPLE):
        source, destination = lab.nodes[at], lab.nodes[1 - at]
        way = ways[source.name, destination.name]
        virsh = VirshMigration(
            domain=TWIN_NAME, source=source, destination=destination, relay_uri=way
        )
        pairs.append(_pair(api, virsh, virsh_first=bool(number % 2)))
        at = 1 - at
    _end_both(api, lab.nodes[at].libvirt_uri)
    return pairs[WARM_UP_PAIRS:]


def _pair(api: LabApi, virsh: VirshMigration, *, virsh_first: bool) -> Pair:
    theirs = _virsh_ms(virsh) if virsh_first else None
    ours = _novacron_ms(api, virsh.destination.name)
    virsh_ms, virsh_downtime_ms = theirs or _virsh_ms(virsh)
    return Pair(
        novacron_ms=ours[0],
        novacron_downtime_ms=ours[1],
        virsh_ms=virsh_ms,
        virsh_downtime_ms=virsh_downtime_ms,
    )


def _evaluated(pairs: list[Pair]) -> list[BenchResult]:
    extra = [pair.novacron_ms - pair.virsh_ms for pair in pairs]
    bound = upper_bound(extra)
    gate = f"at most {EXTRA_MAX_MS:.0f} (95 % upper bound of the median of {len(pairs)} pairs)"
    return [
        *(
            figure(f"migrate.{name.removesuffix('_ms')}_median", statistics.median(values), "ms")
            for name in Pair.__struct_fields__
            if (values := [getattr(pair, name) for pair in pairs])
        ),
        figure("migrate.extra_median", statistics.median(extra), "ms"),
        BenchResult(
            name="migrate.extra",
            value=round(bound, 1),
            unit="ms",
            gate=gate,
            holds=bound <= EXTRA_MAX_MS,
        ),
    ]


def _novacron_ms(api: LabApi, destination: str) -> tuple[float, float]:
    """Move our guest; return what that took, and the guest's downtime."""
    began_s = time.monotonic()
    ended = api.wait(api.act(NAME, "migrate", {"destination": destination}))
    took_ms = (time.monotonic() - began_s) * 1000
    assert ended.state == "succeeded", f"the migration ended {ended.state}: {ended.error}"
    figures = api.migration(ended.id).figures
    assert figures is not None, "a migration has its figures"
    return took_ms, figures.downtime_ms


def _virsh_ms(migration: VirshMigration) -> tuple[float, float]:
    """Move its twin; return what that took, and the guest's downtime."""
    allow = ("virsh", "-c", migration.source.libvirt_uri, "migrate-setmaxdowntime")
    _run(*allow, migration.domain, str(DOWNTIME_FIRST_MS))
    began_s = time.monotonic()
    _run(*migration.command())
    took_ms = (time.monotonic() - began_s) * 1000
    there = ("virsh", "-c", migration.destination.libvirt_uri)
    output = _run(*there, "domjobinfo", migration.domain, "--completed").decode()
    downtime = re.search(r"^Total downtime:\s+(\d+)", output, re.MULTILINE)
    assert downtime is not None, output
    return took_ms, float(downtime[1])


def _start_both(lab: Lab, api: LabApi) -> None:
    """Make our VM on the first node, and its twin there, from the XML of ours."""
    node = lab.nodes[0]
    api.wait(api.create_vm(VmBody(name=NAME, spec=SPEC)))
    vm = api.vm(NAME)
    if api.vm(NAME).status.node != lab.state().nodes[0].id:
        api.wait(api.act(NAME, "migrate", {"destination": node.name}))
    tree = etree.fromstring(_run("virsh", "-c", node.libvirt_uri, "dumpxml", "--inactive", vm.id))
    for path, text in (("./name", TWIN_NAME), ("./uuid", TWIN_UUID)):
        element = tree.find(path)
        assert element is not None, f"a domain has {path}"
        element.text = text
    metadata = tree.find("./metadata")
    assert metadata is not None, "ours has metadata, its twin is nobody's"
    tree.remove(metadata)
    for address in tree.findall("./devices/interface/mac"):
        address.set("address", TWIN_MAC)
    for log in tree.findall("./devices/serial/log") + tree.findall("./devices/console/log"):
        log.set("file", log.get("file", "").replace(vm.id, TWIN_NAME))
    with tempfile.TemporaryDirectory(prefix="novacron-bench-") as folder:
        xml = Path(folder) / "domain.xml"
        xml.write_bytes(etree.tostring(tree))
        _run("virsh", "-c", node.libvirt_uri, "define", str(xml))
    _run("virsh", "-c", node.libvirt_uri, "start", TWIN_NAME)


def _end_both(api: LabApi, libvirt_uri: str) -> None:
    api.wait(api.delete_vm(NAME, purge=True))
    _run("virsh", "-c", libvirt_uri, "destroy", TWIN_NAME)
    _run("virsh", "-c", libvirt_uri, "undefine", TWIN_NAME)


def _run(*command: str) -> bytes:
    done = subprocess.run(command, capture_output=True, timeout=120, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command[:5])} …: {done.stderr.decode().strip()}")
    return done.stdout
