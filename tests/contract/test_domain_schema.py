"""Tests that every valid VM spec leads to a domain that libvirt's own schema accepts."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lxml import etree

from agent.hypervisor.port import DomainDefinition
from agent.libvirt.xml.domain import DomainLayout, build_domain_xml
from shared.model import BootSpec, DiskSpec, NicSpec, VmSpec
from shared.parts.attachments import Port
from shared.parts.cpu_models import LEVELS, PASSTHROUGH, QEMU64
from shared.parts.hardware import DiskBus, HardwareSpec, NicModel
from shared.parts.spec_parts import Firmware, GuestSpec, HugePages, IoLimits, Watchdog
from shared.runtime.ids import domain_uuid, mac_address

pytestmark = pytest.mark.libvirt

SCHEMA = Path("/usr/share/libvirt/schemas/domain.rng")
VM = "vm-abcdef00000000000000000001"

# What an API key may write into a title or a command line; XML itself refuses the rest.
TEXT = st.text(st.characters(min_codepoint=32, exclude_categories=("Cs", "Cn")), max_size=60)
LIMITS = st.builds(IoLimits, iops=st.integers(0, 10_000_000), mib_per_s=st.integers(0, 1_000_000))
BOOTS = st.one_of(
    st.builds(BootSpec, kernel=st.just("kernel"), initrd=st.just("initrd"), cmdline=TEXT),
    st.builds(BootSpec, firmware=st.sampled_from([Firmware.BIOS, Firmware.UEFI])),
)
HARDWARE = st.builds(
    HardwareSpec,
    disk_bus=st.sampled_from([each for each in DiskBus if each is not DiskBus.UNKNOWN]),
    nic_model=st.sampled_from([each for each in NicModel if each is not NicModel.UNKNOWN]),
    windows=st.booleans(),
    virtio=st.booleans(),
    boot_all_disks=st.booleans(),
)
SLOTS = (192, None, 18, 31, 32, None, 1, 8191)
PORTS = st.lists(
    st.tuples(
        st.sampled_from([None, 1, 4094]),
        st.sampled_from([None, "10.0.4.17/24", "2001:db8::17/64"]),
        st.booleans(),
    ),
    max_size=8,
)


@pytest.fixture(scope="module")
def schema() -> etree.RelaxNG:
    return etree.RelaxNG(etree.parse(str(SCHEMA)))


@settings(max_examples=500, deadline=None)
@given(
    title=TEXT.filter(lambda text: text.strip() != ""),
    vcpus=st.integers(1, 512),
    memory_mib=st.integers(16, 4_000_000),
    boot=BOOTS,
    limits=st.lists(LIMITS, max_size=16),
    ports=PORTS,
    display=st.booleans(),
    watchdog=st.sampled_from([None, *Watchdog]),
    seeded=st.booleans(),
    cpu=st.sampled_from([QEMU64, PASSTHROUGH, "EPYC-Milan", *LEVELS]),
    devices=st.sampled_from([(), ("0000:3b:00.0", "ffff:ff:1f.7")]),
    hugepages_mib=st.sampled_from([0, 2, 1024]),
    hardware=HARDWARE,
    sockets=st.sampled_from([None, 1, 2]),
)
def test_every_spec_makes_a_domain_that_libvirt_takes(
    schema: etree.RelaxNG,
    title: str,
    vcpus: int,
    memory_mib: int,
    boot: BootSpec,
    limits: list[IoLimits],
    ports: list[tuple[int | None, str | None, bool]],
    display: bool,
    watchdog: Watchdog | None,
    seeded: bool,
    cpu: str,
    devices: tuple[str, ...],
    hugepages_mib: HugePages,
    hardware: HardwareSpec,
    sockets: int | None,
) -> None:
    disks = tuple(
        DiskSpec(name=f"disk-{index}", size_gib=1, limits=each) for index, each in enumerate(limits)
    )
    definition = DomainDefinition(
        vm_id=VM,
        name=VM,
        uuid=domain_uuid(VM),
        title=title,
        tenant="default",
        generation=7,
        spec=VmSpec(
            vcpus=vcpus,
            memory_mib=memory_mib,
            boot=boot,
            disks=disks,
            nics=tuple(NicSpec(network="lan", slot=slot) for slot in SLOTS[: len(ports)]),
            display=display,
            guest=GuestSpec(watchdog=watchdog),
            hugepages_mib=hugepages_mib,
            hardware=hardware,
            sockets=sockets,
        ),
        ports=tuple(
            Port(
                network="lan",
                mac=mac_address(VM, index),
                bridge="br0",
                vlan=vlan,
                address=address,
                guarded=guarded,
            )
            for index, (vlan, address, guarded) in enumerate(ports)
        ),
    )
    layout = DomainLayout(
        domain_type="kvm",
        machine="pc-q35-7.2",
        cpu_model=cpu,
        kernel_path=None if boot.kernel is None else "/artefacts/kernel",
        initrd_path=None if boot.initrd is None else "/artefacts/initrd",
        disk_paths=tuple(f"/images/{disk.name}.qcow2" for disk in disks),
        bridges=tuple("br0" for _ in ports),
        console_log_path="/console/log",
        seed_path="/console/seed" if seeded else None,
        cdrom_paths=("/images/cd.iso", None) if seeded else (),
        devices=devices,
        direct_disks=tuple(seeded for _ in disks),
    )
    xml = etree.fromstring(build_domain_xml(definition, layout))
    assert schema.validate(xml), schema.error_log
