"""A vault goes to a real libvirt host. Its domain has no system, and so never shuts down."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from shared.errors import SourceFailed
from shared.messages.source_calls import (
    CopyDisks,
    GuestsSeen,
    InspectGuests,
    ListVms,
    LockGuest,
    ReleaseGuest,
    ShutDownGuest,
    VmsFound,
)
from shared.messages.source_vms import FoundVm, OldGuest, OldPower
from shared.messages.vault import Stage
from shared.parts.import_sources import DiskToCopy, SourcePlace
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.vault.disks import MIB, make_disk, write
from tests.vault.saving import TARGET
from tests.vault.source_host import ask, source_host
from tests.vault.vault_process import VaultProcess

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="an sshd needs root"),
    pytest.mark.libvirt,
    pytest.mark.long,  # a libvirtd takes seconds to learn what its QEMU can do
]

DOMAIN = """<domain type='qemu'><name>{name}</name><title>Größer's shop</title>
<memory unit='MiB'>64</memory><os><type arch='x86_64' machine='pc'>hvm</type></os>
<on_poweroff>{on_poweroff}</on_poweroff><devices><disk type='file' device='disk'>
<driver name='qemu' type='qcow2'/><source file='{disk}'/><target dev='vda' bus='virtio'/>
</disk></devices></domain>"""


@pytest.fixture(scope="module")
def libvirt() -> Iterator[LibvirtProcess]:
    with libvirt_process(disk_leases=False) as running:
        yield running


@pytest.fixture(scope="module")
def place(vault: VaultProcess, directory: Path, libvirt: LibvirtProcess) -> Iterator[SourcePlace]:
    inside = [word for word in libvirt.inside if word not in ("--net", "--pid")]
    with source_host(directory, inside=inside) as host:
        yield host.admit(vault, "libvirt")


def add_domain(
    libvirt: LibvirtProcess, name: str, verb: str = "define", on_poweroff: str = "destroy"
) -> str:
    disk = make_disk(libvirt.root / f"{name}.qcow2", 16)
    write(disk, (1, 0, 2048))
    disk.chmod(0o666)
    definition = libvirt.root / f"{name}.xml"
    definition.write_text(DOMAIN.format(name=name, disk=disk, on_poweroff=on_poweroff))
    libvirt.virsh(verb, str(definition))
    return libvirt.virsh("domuuid", name).strip()


def find(vault: VaultProcess, place: SourcePlace, name: str) -> FoundVm:
    (vm,) = ask(vault, ListVms(place=place, wanted=(name,)), VmsFound).vms
    return vm


def look(vault: VaultProcess, place: SourcePlace, key: str) -> OldGuest:
    return ask(vault, InspectGuests(place=place, keys=(key,)), GuestsSeen).guests[key]


def test_domain_is_copied_locked_and_started_again(
    vault: VaultProcess, place: SourcePlace, libvirt: LibvirtProcess
) -> None:
    key = add_domain(libvirt, "web")
    libvirt.virsh("autostart", "web")
    libvirt.virsh("start", "web")
    vm = find(vault, place, "web")
    assert (vm.key, vm.obstacles, vm.guest.power) == (key, (), OldPower.RUNNING)

    def copy(backup: str, at_rest: bool) -> tuple[int, bool]:
        disks = (DiskToCopy(name="root", ref="vda", size_bytes=16 * MIB),)
        names = {"target": TARGET, "vm": "import-1", "backup": backup}
        request = CopyDisks(place=place, key=key, disks=disks, at_rest=at_rest, **names)
        state = vault.until(request, Stage.DONE, Stage.FAILED)
        assert state.backup is not None, state.problem
        return state.backup.read_bytes, state.backup.many_moments

    assert copy("backup-1", at_rest=False) == (2 * MIB, True)
    ask(vault, ShutDownGuest(place=place, key=key, decided=(1, 1)), GuestsSeen)
    libvirt.virsh("destroy", "web")
    locked = OldGuest(power=OldPower.OFF, locked=True, stamp=vm.guest.stamp, autostart=True)
    for _ in range(2):
        lock = LockGuest(place=place, key=key, decided=(1, 2))
        assert ask(vault, lock, VmsFound).vms[0].guest == locked
    assert libvirt.virsh("list", "--all", "--autostart", "--name").split() == []
    assert copy("backup-2", at_rest=True) == (0, False)

    release = ReleaseGuest(place=place, key=key, decided=(1, 3), start=True, autostart=True)
    back = ask(vault, release, GuestsSeen).guests[key]
    assert (back.power, back.locked, back.autostart) == (OldPower.RUNNING, False, True)
    assert back.stamp not in ("", locked.stamp)
    assert "<title>Größer&apos;s shop</title>" in libvirt.virsh("dumpxml", "web", "--inactive")

    libvirt.virsh("managedsave", "web")
    saved = find(vault, place, key)
    assert (saved.guest.power, saved.obstacles[0].code) == (OldPower.PAUSED, "suspended")


def test_log_shows_each_start_or_the_guest_is_not_off(
    vault: VaultProcess, place: SourcePlace, libvirt: LibvirtProcess
) -> None:
    key = add_domain(libvirt, "db")
    stamps = [look(vault, place, key).stamp]
    log = libvirt.root / "var/log/libvirt/qemu/db.log"
    for number in (1, 0):
        libvirt.virsh("start", "db")
        libvirt.virsh("destroy", "db")
        stamps.append(look(vault, place, key).stamp)
        log.rename(f"{log}.{number}")
        assert look(vault, place, key).stamp == stamps[-1]
    assert len(set(stamps)) == 3

    log.mkdir()  # root can read any file
    assert look(vault, place, key).power is OldPower.UNKNOWN


@pytest.mark.parametrize(
    ("code", "verb", "on_poweroff"),
    [("transient", "create", "destroy"), ("restarts_itself", "define", "restart")],
)
def test_shutdown_that_would_lose_or_restart_a_domain_is_refused(
    vault: VaultProcess,
    place: SourcePlace,
    libvirt: LibvirtProcess,
    code: str,
    verb: str,
    on_poweroff: str,
) -> None:
    key = add_domain(libvirt, code, verb, on_poweroff)
    if verb == "define":
        libvirt.virsh("start", code)

    assert [each.code for each in find(vault, place, code).obstacles] == [code]
    with pytest.raises(SourceFailed, match="was not asked to shut down"):
        ask(vault, ShutDownGuest(place=place, key=key, decided=(1, 1)), GuestsSeen)
