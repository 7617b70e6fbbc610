"""The sample of a VM's spec; see ``samples.py``."""

from __future__ import annotations

from shared import model
from shared.parts import hardware, node_power, node_rules, placement_policies, spec_parts, taints
from tests.worlds.samples.containers import CONTAINER

SPEC = model.VmSpec(
    vcpus=2,
    memory_mib=2048,
    boot=model.BootSpec(
        firmware=spec_parts.Firmware.UEFI,
        kernel="tiny-kernel",
        initrd="tiny-initrd",
        cmdline="console=ttyS0",
        secure_boot=True,
        order=(spec_parts.BootDevice.CDROM, spec_parts.BootDevice.DISK),
    ),
    power=model.Power.PAUSED,
    disks=(
        model.DiskSpec(
            name="root",
            size_gib=20,
            pool="fast",
            source=spec_parts.DiskSource(image="debian-12", copy=True),
            volume="volume-1",
            limits=spec_parts.IoLimits(iops=1000, mib_per_s=100),
        ),
    ),
    nics=(
        model.NicSpec(
            network="lan",
            mac="52:54:00:00:00:01",
            address="10.0.4.17",
            slot=192,
            virtual_ips=("10.0.4.150",),
        ),
    ),
    placement=spec_parts.PlacementSpec(
        node_labels={"zone": "a"},
        node_rules=(
            node_rules.NodeRule(
                label="rack", operator=node_rules.LabelOperator.NOT_IN, values=("r1",)
            ),
        ),
        tolerations=(taints.Toleration(key="gpu", value="yes"),),
        affinity=(spec_parts.GroupRule(group="near", hard=False),),
        policy=placement_policies.PlacementPolicy.PACK,
        anti_affinity=(spec_parts.GroupRule(group="web", label="rack", max_skew=2),),
    ),
    ha=spec_parts.HaSpec(restart=False, on_node_loss=node_power.NodeLoss.WAIT, priority=7),
    migration=spec_parts.MigrationSpec(
        policy=spec_parts.MigrationPolicy.NEVER_DISRUPT,
        strict=True,
        max_downtime_ms=500,
        rebalance=False,
    ),
    guest=spec_parts.GuestSpec(
        hostname="web", ssh_keys=("ada",), watchdog=spec_parts.Watchdog.RESET
    ),
    display=False,
    hot_plug_ports=3,
    cdroms=(spec_parts.Cdrom(image="installer", pinned="image-2"),),
    devices=(spec_parts.DeviceSpec(name="gpu", amount=2000),),
    hugepages_mib=2,
    hardware=hardware.HardwareSpec(
        disk_bus=hardware.DiskBus.SATA,
        nic_model=hardware.NicModel.VMXNET3,
        windows=True,
        virtio=True,
        boot_all_disks=True,
        tpm=True,
    ),
    sockets=2,
    container=CONTAINER,
)
