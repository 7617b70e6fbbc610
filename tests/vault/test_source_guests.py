"""A vault lists, shuts down, locks and releases the VMs of a played Proxmox, behind a real sshd."""

from __future__ import annotations

import itertools
import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from msgspec.structs import replace

from shared.errors import SourceFailed, SourceUnreachable, StateConflict, Unavailable
from shared.messages.source_calls import (
    GuestsSeen,
    HostKeyRead,
    InspectGuests,
    ListVms,
    LockGuest,
    ReadHostKey,
    ReleaseGuest,
    ShutDownGuest,
    VmsFound,
)
from shared.messages.source_vms import OldGuest, OldPower
from shared.messages.vault import VaultRequest
from shared.parts.import_sources import SourcePlace
from tests.vault.disks import make_disk
from tests.vault.played_proxmox import PlayedProxmox
from tests.vault.source_host import SourceHost, ask, await_true, source_host
from tests.vault.vault_process import VaultProcess

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="an sshd needs root")

KEY = "100"
SOURCE_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def host(directory: Path) -> Iterator[SourceHost]:
    with source_host(directory, PlayedProxmox(directory).environment) as running:
        (running.home / ".bashrc").write_text("printf 'Welcome, without an end of line'\n")
        yield running


@pytest.fixture(scope="module")
def disk(directory: Path) -> Path:
    return make_disk(directory / "web.qcow2", 8)


@pytest.fixture
def node(directory: Path, host: SourceHost, disk: Path) -> PlayedProxmox:
    played = PlayedProxmox(directory)
    played.install(host.programs)
    played.add_vm(100, "web", {"scsi0": disk}, running=True)
    return played


@pytest.fixture
def place(vault: VaultProcess, host: SourceHost, node: PlayedProxmox) -> SourcePlace:
    """A source of which the vault remembers nothing."""
    admitted = host.admit(vault, "proxmox")
    return replace(admitted, source=f"{admitted.source}-{next(SOURCE_NUMBERS)}")


def guest(vault: VaultProcess, request: VaultRequest) -> OldGuest:
    return ask(vault, request, GuestsSeen).guests[KEY]


def test_listing_has_the_obstacles_of_each_vm_and_runs_few_programs(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox, disk: Path
) -> None:
    node.add_vm(101, "ha", {"scsi0": disk}, hastate="started")
    node.add_vm(102, "far", {"scsi0": disk}, node="pve2")
    node.add_vm(103, "saved", {"scsi0": disk}, lock="backup")
    node.add_vm(104, "asleep", {"scsi0": disk}, lock="suspended")
    node.add_vm(105, "moved", {"scsi0": disk}, lock="migrate")
    node.add_vm(106, "broken", {"scsi0": disk.with_name("none.qcow2")})
    node.add_vm(107, "dns", {}, type="lxc")

    vms = ask(vault, ListVms(place=place), VmsFound).vms

    assert {vm.name: (vm.guest.power, *(each.code for each in vm.obstacles)) for vm in vms} == {
        "web": ("running",),
        "ha": ("off", "managed_by_ha"),
        "far": ("unknown", "other_node"),
        "saved": ("off", "locked"),
        "asleep": ("paused", "suspended"),
        "moved": ("off",),
        "broken": ("off", "missing"),
        "dns": ("unknown", "container"),
    }
    assert [vm.name for vm in vms if vm.guest.locked] == ["moved"]
    assert (vms[0].vcpus, vms[0].disks[0].size_bytes) == (2, 8 << 20)
    assert len([call for call in node.calls() if not call.startswith("qm config")]) == 4


def test_guest_is_shut_down_locked_and_started_again(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox
) -> None:
    lock = LockGuest(place=place, key=KEY, decided=(1, 2))
    look = InspectGuests(place=place, keys=(KEY, "999"))
    stamp = guest(vault, ShutDownGuest(place=place, key=KEY, decided=(1, 1))).stamp

    (vm,) = ask(vault, lock, VmsFound).vms
    assert vm.guest == OldGuest(power=OldPower.OFF, locked=True, stamp=stamp)
    with pytest.raises(SystemExit, match="VM is locked"):
        node.run("qm", "start", KEY)
    assert ask(vault, look, GuestsSeen).guests == {KEY: vm.guest}
    with node.state() as state:
        state["tasks"] = []  # as after a rotation of the task list
    assert guest(vault, look) == vm.guest

    back = guest(vault, ReleaseGuest(place=place, key=KEY, decided=(1, 3), start=True))
    assert (back.power, back.locked) == (OldPower.RUNNING, False)
    assert back.stamp not in ("", stamp)


def test_earlier_request_is_refused_also_after_the_vault_was_killed(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox
) -> None:
    node.change(100, running=False, lock="migrate")
    guest(vault, InspectGuests(place=place, keys=(KEY,), decided=(2, 1)))
    vault.stop(signal.SIGKILL)
    vault.start()

    with pytest.raises(StateConflict):
        guest(vault, ReleaseGuest(place=place, key=KEY, decided=(1, 9), start=True))
    assert (node.vm(100)["running"], node.vm(100)["lock"]) == (False, "migrate")


def test_look_waits_for_a_start_that_is_under_way(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox, host: SourceHost
) -> None:
    node.change(100, running=False)
    node.hold("qm start")
    with ThreadPoolExecutor() as threads:
        release = ReleaseGuest(place=place, key=KEY, decided=(1, 1), start=True)
        earlier = threads.submit(guest, vault, release)
        await_true(lambda: "qm start 100" in node.calls())
        later = threads.submit(
            guest, vault, InspectGuests(place=place, keys=(KEY,), decided=(1, 2))
        )
        assert isinstance(earlier.exception(), StateConflict)
        with pytest.raises(TimeoutError):
            later.result(1.0)
        node.hold()
        assert later.result().power is OldPower.RUNNING


def test_delayed_release_does_nothing_after_a_later_look(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox, host: SourceHost
) -> None:
    """The login has the whole request, and begins it only after the later one was answered."""
    node.change(100, running=False, lock="migrate")
    waits, goes, ended = (host.home / name for name in ("waits", "goes", "ended"))
    script = f"""rm "$0"; touch {waits}; cat > {waits}; until [ -e {goes} ]; do sleep 0.02; done
        (cat {waits}; sleep 0.7) | python3 "$@" > /dev/null 2>&1; touch {ended}"""
    host.add_program("python3", script)
    with ThreadPoolExecutor() as threads:
        release = ReleaseGuest(place=place, key=KEY, decided=(1, 1), start=True)
        earlier = threads.submit(guest, vault, release)
        await_true(lambda: waits.exists() and waits.stat().st_size > 10000)
        seen = guest(vault, InspectGuests(place=place, keys=(KEY,), decided=(1, 2)))
        assert isinstance(earlier.exception(), StateConflict)
    assert b'"do": "release"' in waits.read_bytes()
    goes.touch()
    await_true(ended.exists)

    assert (seen.power, seen.locked) == (OldPower.OFF, True)
    assert (node.vm(100)["running"], node.vm(100)["lock"]) == (False, "migrate")


def test_host_that_cannot_look_is_neither_off_nor_missing(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox
) -> None:
    with node.state() as state:
        state["broken"] = ["pvesh get /nodes/localhost/qemu"]

    with pytest.raises(SourceFailed, match=r"pvesh get .* failed: ipcc_send_rec"):
        guest(vault, InspectGuests(place=place, keys=(KEY,)))


def test_failed_logins_name_their_remedy(
    vault: VaultProcess, place: SourcePlace, host: SourceHost
) -> None:
    line = ask(vault, ReadHostKey(url=place.url), HostKeyRead).authorized_line
    assert line.startswith("restrict ssh-ed25519 ")
    other = replace(place, host_key=" ".join(line.split()[1:3]))
    with pytest.raises(SourceFailed, match="import source set NAME --confirm-host-key"):
        ask(vault, ListVms(place=other), VmsFound)

    host.add_program("python3", 'rm "$0"; echo "python3: not found" >&2; exit 127')
    with pytest.raises(SourceFailed, match="has no python3"):
        ask(vault, ListVms(place=place), VmsFound)

    host.authorized_keys.unlink()
    with pytest.raises(SourceFailed) as refusal:
        ask(vault, ListVms(place=place), VmsFound)
    assert str(refusal.value).endswith(f"authorized_keys on that host: {line}")


@pytest.mark.long
def test_host_without_sshd_is_unreachable(vault: VaultProcess, directory: Path) -> None:
    with source_host(directory / "gone") as gone:
        place = gone.admit(vault, "libvirt")
    for request in (ReadHostKey(url=place.url), ListVms(place=place)):
        with pytest.raises(SourceUnreachable, match="Connection refused"):
            ask(vault, request, object)


@pytest.mark.long
def test_slow_request_is_joined_and_carried_out_once(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox
) -> None:
    node.change(100, running=False)
    node.hold("qm start")
    release = ReleaseGuest(place=place, key=KEY, decided=(1, 1), start=True)
    with pytest.raises(Unavailable, match=r"still waiting for .*: retry"):
        vault.call(release, GuestsSeen)
    node.hold()

    assert guest(vault, release).power is OldPower.RUNNING
    assert node.calls().count("qm start 100") == 1


@pytest.mark.long
def test_guest_that_ignores_the_shutdown_is_not_locked(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox
) -> None:
    node.change(100, ignores_shutdown=True)
    for revision in (1, 2):
        seen = guest(vault, ShutDownGuest(place=place, key=KEY, decided=(1, revision)))
        assert seen.power is OldPower.RUNNING
    (vm,) = ask(vault, LockGuest(place=place, key=KEY, decided=(1, 3)), VmsFound).vms
    assert (vm.guest.power, vm.guest.locked) == (OldPower.RUNNING, False)
    assert [call for call in node.calls() if call.startswith("qm sh")] == [
        "qm shutdown 100 --timeout 60"
    ]
    node.change(100, ignores_shutdown=False)
    await_true(lambda: not node.vm(100)["running"])


@pytest.mark.long
@pytest.mark.parametrize("facts", [{"hastate": "started"}, {"node": "pve2"}, {"paused": True}])
def test_shutdown_that_would_not_last_is_refused(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox, facts: dict[str, object]
) -> None:
    node.change(100, **facts)
    with pytest.raises(SourceFailed, match="web was not asked to shut down"):
        guest(vault, ShutDownGuest(place=place, key=KEY, decided=(1, 1)))
    assert node.vm(100)["running"]


@pytest.mark.long
def test_foreign_lock_is_neither_replaced_nor_removed(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox
) -> None:
    node.change(100, running=False, lock="backup")
    (vm,) = ask(vault, LockGuest(place=place, key=KEY, decided=(1, 1)), VmsFound).vms
    assert not vm.guest.locked
    with pytest.raises(SourceFailed, match=r"VM is locked \(backup\)"):
        guest(vault, ReleaseGuest(place=place, key=KEY, decided=(1, 2), start=True))
    assert node.vm(100)["lock"] == "backup"


@pytest.mark.long
def test_vm_that_hangs_does_not_spoil_the_listing(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox, disk: Path
) -> None:
    node.add_vm(101, "db", {"scsi0": disk})
    node.hold("qm config 100")

    web, db = ask(vault, ListVms(place=place), VmsFound).vms

    assert [each.code for each in web.obstacles] == ["unreadable"]
    assert (db.obstacles, db.vcpus) == ((), 2)
