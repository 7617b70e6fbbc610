"""Checks what keeps this node's agent from working, and says what to do: `novacron-agent doctor`.

It changes nothing. Run it as root or as the agent's user. `novacron doctor` asks the control plane
for what only the running agent knows.
"""

from __future__ import annotations

import argparse
import grp
import ipaddress
import os
import pwd
import shutil
import socket
import stat
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import datetime
from pathlib import Path

from agent import files_unit, pool_checks
from agent.config import AgentConfig, OvnConfig, TlsConfig
from agent.enrolment.identity_files import QEMU_KEYS, QEMU_TLS_FILES, IdentityFiles, Validity
from agent.enrolment.renewal import LOG_ERROR_AT
from agent.enrolment.tls_diagnosis import diagnose_connection
from agent.hugepages import mounted_sizes_mib, read_hugepages
from agent.hypervisor.ovn_faults import OvnFault
from agent.kvm.device import CPU_FILE, KVM_CLASS, diagnose_missing_kvm
from agent.kvm.state import known_finding, probe_file
from agent.ovn_host import OvnHost, daemon_pid
from agent.pci_devices import PCI_DIR, VFIO_FILE, find_faults
from agent.relay.files import BOOT_ID_FILE
from agent.relay.settings import QEMU_SOCKETS_DIR
from agent.usb_devices import scan_usb
from shared.derived.findings import Finding, Verdict, failed, lines, unchecked, warning, well, worst
from shared.errors import ConfigInvalid
from shared.parts.inventory import HugePageFacts
from shared.parts.ovn import GATEWAY_SERVICE, GATEWAY_SERVICE_REMEDY
from shared.parts.virtualization import KVM, REMEDIES, KvmFinding
from shared.runtime.clock import SystemClock
from shared.runtime.local_addresses import device_with
from shared.runtime.timeouts import TIMEOUT_FACTOR

# Both answer at once if their machine works.
CONNECT_LIMIT_S = 3.0 * TIMEOUT_FACTOR
# libvirt gives this directory to QEMU's user and group.
QEMU_DIR = Path("/var/lib/libvirt/qemu")
APPARMOR_ENABLED = Path("/sys/module/apparmor/parameters/enabled")
APPARMOR = Path("/etc/apparmor.d")
JOIN = (
    "create a join token (novacron node join-token) and run novacron-agent join --token-file FILE "
    "--endpoint https://REPLICA:8443"
)


_RESTART_SWITCH = "systemctl restart openvswitch-switch; see journalctl -u {}"
UPLINK_REMEDY = "ip link show master {}; systemctl status novacron-ovn-uplinks"
OVN_REMEDIES = {
    OvnFault.NO_DATABASE: _RESTART_SWITCH.format("ovsdb-server"),
    OvnFault.DATABASE_HANGS: _RESTART_SWITCH.format("ovsdb-server"),
    OvnFault.NO_SWITCH: _RESTART_SWITCH.format("ovs-vswitchd"),
    OvnFault.SWITCH_HANGS: _RESTART_SWITCH.format("ovs-vswitchd"),
    OvnFault.NO_CONTROLLER: "systemctl restart ovn-controller; see journalctl -u ovn-controller",
    OvnFault.NO_BRIDGE: "ovn-controller creates it: systemctl restart ovn-controller",
    OvnFault.NO_ADDRESS: "bring up the device with {address}, or correct [ovn] address",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add no arguments: the command has none."""


def diagnose(config: AgentConfig, _: argparse.Namespace) -> None:
    """Print the findings; exit with status 1 if a check has failed, or none could be made."""
    stranger = other_user(config.state_dir)
    findings = list(examine(config, SystemClock().now())) if stranger is None else [stranger]
    sys.stdout.write("\n".join(lines(findings)) + "\n")
    if stranger is not None or worst(findings) is Verdict.FAILED:
        sys.exit(1)


def other_user(state_dir: Path) -> Finding | None:
    """Return a finding for a user who may not see what the agent sees, or None.

    To such a user, files that are in order look missing.
    """
    try:
        owner_uid = state_dir.stat().st_uid
    except FileNotFoundError:
        return None
    except PermissionError:
        owner_uid = 0
    if os.geteuid() in (0, owner_uid):
        return None
    return unchecked(
        "node", "only root and the agent's user may read its files", "run the command with sudo"
    )


def examine(config: AgentConfig, now: datetime) -> Iterator[Finding]:
    yield from identity(config, now)
    yield from qemu_files(config.hypervisor.qemu_tls_dir)
    boot_id = BOOT_ID_FILE.read_text(encoding="ascii").strip()
    found = known_finding(config.hypervisor, probe_file(config.state_dir), boot_id)
    yield kvm(found, None if KVM_CLASS.exists() else diagnose_missing_kvm(KVM_CLASS, CPU_FILE))
    yield from devices({name: each.addresses for name, each in config.devices.items()})
    yield from usb_devices({name: kind.usb for name, kind in config.devices.items()})
    yield from hugepages(read_hugepages(), mounted_sizes_mib())
    yield libvirt(config.relay.libvirt_socket)
    yield swtpm()
    if config.ovn is not None:
        yield from ovn(config.ovn, OvnHost(config.ovn))
    if config.migration_address:
        yield migration_network(config.migration_address)
    yield qemu_group(config.state_dir)
    yield vault_sockets()
    yield from files_unit.examine(config.relay.files_socket, config.hypervisor)
    yield from pool_checks.examine(config.hypervisor)
    for address in config.controlplane:
        yield replica(address, config.tls)


def identity(config: AgentConfig, now: datetime) -> Iterator[Finding]:
    """Check that the agent's certificate exists and is valid, and that only the agent can read its
    key.
    """
    files, key = IdentityFiles(config), config.tls.key
    try:
        mode = key.stat().st_mode
        validity = files.validity()
    except OSError as error:
        yield failed("certificate", f"{error.filename}: {error.strerror}", JOIN)
        return
    except ConfigInvalid as error:
        yield failed("certificate", str(error), JOIN)
        return
    yield certificate(validity, now, renews=files.are_own)
    if mode & (stat.S_IRWXO | stat.S_IWGRP):
        yield failed("key", f"{key} has mode {stat.S_IMODE(mode):04o}", f"chmod 0600 {key}")
    else:
        yield well("key", f"{key} has mode {stat.S_IMODE(mode):04o}")


def certificate(validity: Validity, now: datetime, *, renews: bool) -> Finding:
    ends = f"{validity.ends_at:%Y-%m-%d %H:%M} UTC"
    if now < validity.begins_at:
        begins = f"{validity.begins_at:%Y-%m-%d %H:%M} UTC"
        detail = (
            f"it is not valid before {begins}, and this node's clock says {now:%Y-%m-%d %H:%M} UTC"
        )
        return failed("certificate", detail, "set the clock (timedatectl set-ntp true)")
    if now >= validity.ends_at:
        detail = f"it expired at {ends}, and this node's clock says {now:%Y-%m-%d %H:%M} UTC"
        return failed("certificate", detail, f"if the clock is right, {JOIN}")
    if now >= validity.begins_at + LOG_ERROR_AT * (validity.ends_at - validity.begins_at):
        remedy = (
            "see the agent's log for why the renewal fails"
            if renews
            else (
                "it is not renewed automatically: run novacron init for this node, or enrol it "
                "with a join token"
            )
        )
        return warning("certificate", f"it expires at {ends}", remedy)
    return well("certificate", f"valid until {ends}")


def qemu_files(directory: Path) -> Iterator[Finding]:
    """Check that this node's QEMU has its TLS certificates: without them no guest migrates."""
    remedy = "enrol the node (novacron-agent join), or see docs/certificates.md"
    try:
        missing = [name for name in QEMU_TLS_FILES if not (directory / name).exists()]
    except OSError as error:
        yield failed("QEMU's certificates", f"{directory}: {error.strerror}", remedy)
        return
    if missing:
        listed = ", ".join(missing)
        yield failed("QEMU's certificates", f"{directory} lacks {listed}", remedy)
        return
    yield well("QEMU's certificates", f"{directory} has all of them")
    for name in QEMU_KEYS:
        mode = (directory / name).stat().st_mode
        if mode & stat.S_IRWXO:
            path = directory / name
            yield failed("QEMU's key", f"{path} is world-readable", f"chmod 0640 {path}")


def kvm(found: KvmFinding | None, missing: KvmFinding | None) -> Finding:
    """Report under what guests run: the agent's finding of this boot (``found``), or before its
    first start the machine's own signs (``missing``: why it has no KVM).
    """
    if found is None and missing is None:
        return well("KVM", "/dev/kvm exists; the agent tests it at startup")
    known = found or missing
    assert known is not None
    if known.virtualization == KVM:
        return well("KVM", f"guests use KVM: {known.detail}")
    return warning(
        "KVM", f"guests are emulated, many times slower: {known.detail}", REMEDIES[known.cause]
    )


def devices(
    named: Mapping[str, tuple[str, ...]], pci_dir: Path = PCI_DIR, vfio: Path = VFIO_FILE
) -> Iterator[Finding]:
    """Check that guests can have the PCI devices of the configuration."""
    if any(named.values()) and not vfio.exists():
        remedy = "run modprobe vfio-pci; if that fails, this kernel has no VFIO"
        yield failed("devices", f"PCI passthrough is unavailable: {vfio} is missing", remedy)
    faults = find_faults(named, pci_dir)
    for name, addresses in named.items():
        for address in addresses:
            fault = faults.get(address)
            if fault is None:
                yield well(f"device {name}", f"{address} is available for passthrough")
            else:
                yield failed(f"device {name}", f"{address}: {fault.reason}", fault.remedy)


def usb_devices(named: Mapping[str, tuple[str, ...]], root: Path = Path("/")) -> Iterator[Finding]:
    """Check that guests can have the USB devices of the configuration."""
    scan = scan_usb(named, root)
    for name, selectors in named.items():
        for selector in selectors:
            if fault := scan.faults.get(selector):
                yield failed(f"device {name}", f"{selector}: {fault.reason}", fault.remedy)
            else:
                device = scan.usable[selector]
                detail = f"{device.id} at port {device.port} is available for passthrough"
                yield well(f"device {name}", detail)


def hugepages(pages: Iterable[HugePageFacts], mounted_mib: Collection[int]) -> Iterator[Finding]:
    """Check that QEMU can use the node's huge pages: libvirt looks for a hugetlbfs of each size."""
    for page in pages:
        subject = f"huge pages of {page.size_mib} MiB"
        if page.size_mib in mounted_mib:
            yield well(subject, f"{page.free} of {page.total} are free")
        else:
            path = f"/dev/hugepages{page.size_mib}"
            remedy = (
                f"mkdir {path}; mount -t hugetlbfs -o pagesize={page.size_mib}M none {path}; "
                "systemctl restart libvirtd; add the mount to /etc/fstab"
            )
            yield failed(
                subject, "no hugetlbfs of this size is mounted, so no guest can start", remedy
            )


def libvirt(path: Path) -> Finding:
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as local:
            local.settimeout(CONNECT_LIMIT_S)
            local.connect(os.fspath(path))
    except OSError as error:
        remedy = (
            "run systemctl status libvirtd, and check that the agent's user is in group libvirt"
        )
        return failed("libvirt", f"{path}: {error.strerror or error}", remedy)
    return well("libvirt", f"{path} accepts connections")


def swtpm(search_path: str | None = None) -> Finding:
    """Check that the programs are installed with which libvirt emulates a TPM."""
    programs = ("swtpm", "swtpm_setup", "swtpm_ioctl")
    if missing := [name for name in programs if shutil.which(name, path=search_path) is None]:
        detail = f"VMs with a TPM cannot run here without {', '.join(missing)}"
        return warning("TPM", detail, "apt install swtpm swtpm-tools")
    return well("TPM", "swtpm is installed")


def migration_network(address: str, devices: Path = Path("/sys/class/net")) -> Finding:
    """Check that the node has its migration address, on an interface with a link."""
    subject = "migration network"
    try:
        device = device_with(ipaddress.ip_address(address))
        state = device and (devices / device / "operstate").read_text().strip()
    except OSError as error:
        return unchecked(subject, f"the interfaces cannot be read: {error}", "try again")
    if device is None:
        remedy = "bring its interface up, or correct agent_migration_address"
        return failed(subject, f"no interface has the address {address}", remedy)
    if state not in ("up", "unknown"):  # Some drivers report no state while they are up.
        remedy = "bring it up, and check its cable and switch port"
        return failed(subject, f"{device}, which has {address}, is down or has no carrier", remedy)
    return well(subject, f"{address} is on {device}")


def ovn(config: OvnConfig, host: OvnHost) -> Iterator[Finding]:
    """Check that the node can connect guests to overlay networks; takes up to 7 s."""
    subject, faults = "overlay networks", host.settled_faults()
    findings = [
        failed(subject, fault.value, remedy.format(address=host.address))
        for fault, remedy in OVN_REMEDIES.items()
        if fault in faults
    ]
    for file in host.pid_files().values():
        try:
            daemon_pid(file)
        except OSError as error:
            remedy = "make it world-readable: the agent cannot check whether the daemon is running"
            findings.append(unchecked(subject, f"{file}: {error.strerror}", remedy))
    if not (release := host.release()):
        detail = f"{config.controller_program} does not report its version"
        findings.append(warning(subject, detail, "apt install ovn-host"))
    detail = f"OVN {release} is running, with tunnels at {host.address} and MTU {host.mtu}"
    yield from findings or [well(subject, detail)]
    if service_fault := host.gateway_service_fault():
        yield warning("routers", f"{GATEWAY_SERVICE} {service_fault}", GATEWAY_SERVICE_REMEDY)
    for uplink in host.uplinks():
        if uplink.fault:
            yield failed(f"uplink {uplink.name}", uplink.fault, UPLINK_REMEDY.format(uplink.bridge))
        else:
            yield well(f"uplink {uplink.name}", f"bridge {uplink.bridge}, with MTU {uplink.mtu}")


def vault_sockets(
    directory: Path = QEMU_SOCKETS_DIR,
    apparmor: Path = APPARMOR_ENABLED,
    profiles: Path = APPARMOR,
) -> Finding:
    """Check that this node's QEMU can read disks from a vault, for restores."""
    subject = "restores"
    if not directory.is_dir():
        remedy = "systemd-tmpfiles --create /etc/tmpfiles.d/novacron-agent.conf"
        return warning(
            subject, f"QEMU's socket directory for vaults, {directory}, is missing", remedy
        )
    rule = f"{directory}/* rw,"
    try:
        is_confined = apparmor.read_text(encoding="ascii").startswith("Y")
        rules = _own_rules(profiles)
        if is_confined and not (rules.exists() and rule in rules.read_text(encoding="utf-8")):
            remedy = f"mkdir -p {rules.parent} && echo '{rule}' >> {rules}"
            return warning(
                subject, "AppArmor prevents QEMU from reading disks from a vault", remedy
            )
    except OSError:
        pass  # this node has no AppArmor, or none for libvirt
    return well(subject, f"QEMU can read disks from a vault through {directory}")


def _own_rules(profiles: Path) -> Path:
    """Return the file with a machine's own rules for QEMU that libvirt's rules include.

    Raises OSError without such rules.
    """
    included = (profiles / "abstractions/libvirt-qemu").read_text(encoding="utf-8")
    if "<abstractions/libvirt-qemu.d>" in included:
        return profiles / "abstractions/libvirt-qemu.d/novacron"
    return profiles / "local/abstractions/libvirt-qemu"


def qemu_group(state_dir: Path, qemu_dir: Path = QEMU_DIR) -> Finding:
    """Check that the agent's user, who owns ``state_dir``, is in QEMU's group."""
    try:
        user = pwd.getpwuid(state_dir.stat().st_uid)
        group = grp.getgrgid(qemu_dir.stat().st_gid)
    except (OSError, KeyError) as error:
        remedy = "install libvirt-daemon-system, and enrol the node"
        return failed("backups", f"QEMU's group is unknown: {error}", remedy)
    name = user.pw_name
    if user.pw_uid and group.gr_gid not in os.getgrouplist(name, user.pw_gid):
        detail = f"{name} is not in QEMU's group {group.gr_name}, so no VM here can be backed up"
        remedy = f"usermod --append --groups {group.gr_name} {name}; restart the agent"
        return failed("backups", detail, remedy)
    return well("backups", f"{name} can read disks from QEMU")


def replica(address: str, tls: TlsConfig) -> Finding:
    """Check that a replica accepts this agent: its port is open and both certificates are valid."""
    reason = diagnose_connection(address, tls)
    if reason:
        remedy = (
            "check that it is running, that this node can reach its port, and that both clocks are "
            "correct"
        )
        return failed("control plane", f"{address}: {reason}", remedy)
    return well("control plane", f"{address} accepts this agent")
