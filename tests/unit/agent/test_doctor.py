"""Tests the checks that `novacron-agent doctor` makes on its node."""

from __future__ import annotations

import grp
import os
import pwd
import socket
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agent import doctor, pool_checks
from agent.config import HypervisorConfig
from agent.enrolment.identity_files import QEMU_TLS_FILES, Validity
from shared.derived.findings import Verdict
from shared.parts.virtualization import KVM, KvmCause, KvmFinding

BORN = datetime(2026, 11, 1, tzinfo=UTC)
VALIDITY = Validity(BORN, BORN + timedelta(days=7))


@pytest.mark.parametrize(
    ("after", "verdict", "says"),
    [
        (timedelta(days=-2), Verdict.FAILED, "set the clock"),
        (timedelta(days=1), Verdict.OK, ""),
        (timedelta(days=6), Verdict.WARNING, "the agent's log"),
        (timedelta(days=7), Verdict.FAILED, "novacron-agent join"),
    ],
)
def test_a_certificate_is_judged_by_this_nodes_clock(
    after: timedelta, verdict: Verdict, says: str
) -> None:
    found = doctor.certificate(VALIDITY, BORN + after, renews=True)

    assert found.verdict is verdict
    assert says in found.remedy


def test_a_certificate_that_nobody_renews_says_so() -> None:
    found = doctor.certificate(VALIDITY, BORN + timedelta(days=6), renews=False)

    assert "it is not renewed automatically" in found.remedy


def test_doctor_finds_missing_or_world_readable_qemu_tls_files(tmp_path: Path) -> None:
    def verdicts() -> list[Verdict]:
        return [each.verdict for each in doctor.qemu_files(tmp_path)]

    (missing,) = doctor.qemu_files(tmp_path)
    assert missing.verdict is Verdict.FAILED
    assert "server-key.pem" in missing.detail
    for name in QEMU_TLS_FILES:
        (tmp_path / name).touch(0o640)
    assert verdicts() == [Verdict.OK]
    (tmp_path / "client-key.pem").chmod(0o644)
    assert verdicts() == [Verdict.OK, Verdict.FAILED]


def test_kvm_is_judged_by_what_the_agent_has_found() -> None:
    works = KvmFinding(virtualization=KVM, cause=KvmCause.WORKS, detail="through after 0.3 s")
    hangs = KvmFinding(cause=KvmCause.HANGS, detail="it hung")
    missing = KvmFinding(cause=KvmCause.NOT_NESTED, detail="a VM")

    assert doctor.kvm(works, None).verdict is Verdict.OK
    assert doctor.kvm(None, None).verdict is Verdict.OK
    found = doctor.kvm(hangs, None)
    assert found.verdict is Verdict.WARNING
    assert "it hung" in found.detail
    assert "firmware" not in found.remedy
    assert "nested" in doctor.kvm(None, missing).remedy


def test_doctor_finds_a_libvirt_socket_that_refuses_connections(tmp_path: Path) -> None:
    path = tmp_path / "socket"
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(path))
        refused = doctor.libvirt(path)
        assert refused.verdict is Verdict.FAILED
        assert "refused" in refused.detail
        listening.listen()
        assert doctor.libvirt(path).verdict is Verdict.OK


def test_doctor_finds_an_agent_user_outside_qemus_group(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    somebody = pwd.struct_passwd(("novacron-agent", "x", 4711, 4711, "", "/", "/bin/false"))
    qemu = grp.getgrgid(tmp_path.stat().st_gid)
    monkeypatch.setattr(pwd, "getpwuid", lambda uid: somebody)
    monkeypatch.setattr(os, "getgrouplist", lambda name, gid: [gid])
    found = doctor.qemu_group(tmp_path, tmp_path)
    assert found.verdict is Verdict.FAILED
    assert f"--groups {qemu.gr_name} novacron-agent" in found.remedy
    monkeypatch.setattr(os, "getgrouplist", lambda name, gid: [gid, qemu.gr_gid])
    assert doctor.qemu_group(tmp_path, tmp_path).verdict is Verdict.OK
    assert doctor.qemu_group(tmp_path, tmp_path / "none").verdict is Verdict.FAILED


@pytest.mark.parametrize(
    ("included", "own"),
    [
        ("#include <local/abstractions/libvirt-qemu>", "local/abstractions/libvirt-qemu"),
        ("include if exists <abstractions/libvirt-qemu.d>", "abstractions/libvirt-qemu.d/novacron"),
    ],
)
def test_doctor_finds_what_keeps_qemu_from_reaching_vaults(
    tmp_path: Path, included: str, own: str
) -> None:
    sockets, apparmor, profiles = (tmp_path / name for name in ("sockets", "enabled", "profiles"))
    rules = profiles / own

    def found() -> tuple[Verdict, str]:
        finding = doctor.vault_sockets(sockets, apparmor, profiles)
        return finding.verdict, finding.remedy

    assert found()[0] is Verdict.WARNING
    assert "systemd-tmpfiles --create" in found()[1]
    sockets.mkdir()
    assert found()[0] is Verdict.OK, "there is no AppArmor"
    apparmor.write_text("Y\n")
    assert found()[0] is Verdict.OK, "there are no rules for libvirt"
    (profiles / "abstractions").mkdir(parents=True)
    (profiles / "abstractions/libvirt-qemu").write_text(f"  {included}\n")
    remedy = f"mkdir -p {rules.parent} && echo '{sockets}/* rw,' >> {rules}"
    assert found() == (Verdict.WARNING, remedy)
    rules.parent.mkdir(parents=True, exist_ok=True)
    rules.write_text(f"{sockets}/* rw,\n")
    assert found()[0] is Verdict.OK


def test_check_nothing_as_a_user_who_may_not_read_the_agents_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert doctor.other_user(tmp_path) is None
    monkeypatch.setattr(os, "geteuid", lambda: tmp_path.stat().st_uid + 1)
    found = doctor.other_user(tmp_path)
    assert found is not None
    assert "could not be checked" in found.detail
    assert doctor.other_user(tmp_path / "none") is None, "nothing has been set up yet"


@pytest.mark.parametrize(
    ("state", "works"),
    [("up", True), ("unknown", True), ("down", False), ("lowerlayerdown", False)],
)
def test_migration_interface_needs_a_link(
    state: str, works: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(doctor, "device_with", lambda address: tmp_path.name)
    (tmp_path / "operstate").write_text(f"{state}\n")
    found = doctor.migration_network("192.0.2.1", tmp_path.parent)
    assert found.verdict is (Verdict.OK if works else Verdict.FAILED)


def define_pools(definitions: Path, directories: dict[str, Path]) -> None:
    for name, directory in directories.items():
        xml = f"<pool><name>{name}</name><target><path>{directory}</path></target></pool>"
        (definitions / f"{name}.xml").write_text(xml)


def test_thin_pool_is_reported_until_its_usage_is_published(tmp_path: Path) -> None:
    def findings() -> list[tuple[str, Verdict]]:
        config = HypervisorConfig(pools=("default", "gone"))
        found = pool_checks.examine(config, tmp_path, tmp_path, tmp_path / "status")
        return [(finding.subject, finding.verdict) for finding in found]

    define_pools(tmp_path, {"default": tmp_path, "foreign": tmp_path})
    assert findings() == []
    device = tmp_path.stat().st_dev
    lower = tmp_path / f"dev/block/{os.major(device)}:{os.minor(device)}/slaves/dm-2/dm"
    lower.mkdir(parents=True)
    (lower / "uuid").write_text("LVM-a-tpool\n")
    assert findings() == [("pool default", Verdict.WARNING)]
    (tmp_path / "status").touch()
    assert findings() == []
    define_pools(tmp_path, {"gone": tmp_path / "gone"})
    assert [subject for subject, _ in findings()] == ["pool gone"]


@pytest.mark.parametrize(
    ("pool", "images", "warns"),
    [("nfs4", "tmpfs", True), ("nfs4", "btrfs", False), ("ext4", "tmpfs", False)],
)
def test_nfs_pool_without_direct_io_is_reported(
    tmp_path: Path, pool: str, images: str, warns: bool
) -> None:
    config, mounts = HypervisorConfig(), tmp_path / "mountinfo"
    (tmp_path / "vms").mkdir()
    define_pools(tmp_path, {"default": tmp_path / "vms", config.image_pool: tmp_path})
    mounts.write_text(f"1 0 0:1 / / rw - {images} a rw\n2 1 0:2 / {tmp_path}/vms rw - {pool} b rw")

    found = list(pool_checks.examine(config, tmp_path, tmp_path, mounts=mounts))

    assert [finding.subject for finding in found] == ["pool default"] * warns
    assert all(f"images are on {images}" in finding.detail for finding in found)
