"""apt installs, upgrades, refuses and removes the Debian package without harm to what runs.

Most tests use the real control files and scripts around a tiny wheel, which installs in a second.
"""

from __future__ import annotations

import gzip
import os
import subprocess
import tarfile
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from shared.version import VERSION
from tests.release.build import pinned
from tests.release.chroot import SUITES, Chroot, debian_chroot
from tests.release.kept import put_package
from tests.release.package import assemble, debian_release, install_command

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="chroot needs root")

INSTALL = "apt-get install --yes --no-install-recommends"
STATES = "dpkg-query --show --showformat '${Package} ${Version} ${Status}\\n'"
PROGRAM = """
import sys, time
def main():
    print({build!r}, sys.prefix, flush=True)
    time.sleep(600 if sys.argv[1:] == ["up"] else 0)
"""
# As in debian/control of Proxmox's pve-qemu.
PVE_QEMU = """Conflicts: kvm, pve-kvm, qemu, qemu-kvm, qemu-system-arm, qemu-system-common,
 qemu-system-x86, qemu-utils
Provides: qemu-system-arm, qemu-system-x86, qemu-utils
Replaces: pve-kvm, qemu-system-arm, qemu-system-x86, qemu-utils"""


class Packages:
    """Builds small packages in the directory that the chroot has as /mnt."""

    def __init__(self, directory: Path, debian: str) -> None:
        self.directory = directory
        self.debian = debian

    def get(self, version: str, build: str = "first", debian: str = "") -> str:
        """Return a package's path in the chroot. Its command prints ``build`` and its prefix."""
        dist = self.directory / f"{version}-{build}{debian}"
        if not dist.exists():
            dist.mkdir()
            with tempfile.TemporaryDirectory() as data:
                _write_data(Path(data), version, build)
                assemble(Path(data), dist, version, debian or self.debian)
        return f"/mnt/{dist.name}/*.deb"


def _write_data(data: Path, version: str, build: str) -> None:
    for name in ("archives", "wheels"):
        (data / name).mkdir()
    wheel, info = data / f"novacron-{version}-py3-none-any.whl", f"novacron-{version}.dist-info"
    with zipfile.ZipFile(wheel, "w") as files:
        # postinst imports this module to check an environment.
        files.writestr("msgspec.py", PROGRAM.format(build=build))
        files.writestr(f"{info}/entry_points.txt", "[console_scripts]\nnovacron = msgspec:main")
        metadata = f"Metadata-Version: 2.1\nName: novacron\nVersion: {version}"
        files.writestr(f"{info}/METADATA", metadata)
        files.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true")
        files.writestr(f"{info}/RECORD", "")
    (data / "requirements.txt").write_text(pinned(wheel))
    if build == "damaged":
        wheel.write_bytes(wheel.read_bytes() + b"\0")
    with tarfile.open(data / f"archives/novacron-agent-{version}.tar", "w") as archive:
        archive.add(wheel, f"wheels/{wheel.name}")
    extra = data / "extra"
    (extra / "wheels").mkdir(parents=True)
    with zipfile.ZipFile(wheel := extra / "wheels/boto3-1-py3-none-any.whl", "w") as files:
        files.writestr("boto3.py", "")
        files.writestr(
            "boto3-1.dist-info/METADATA",
            "Metadata-Version: 2.1\nName: boto3\nVersion: 1\nLicense: MIT",
        )
        files.writestr("boto3-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true")
        files.writestr("boto3-1.dist-info/RECORD", "")
    (extra / "requirements.txt").write_text(pinned(wheel))
    with tarfile.open(data / f"archives/novacron-controlplane-{version}.tar", "w") as archive:
        archive.add(data / "wheels", "wheels")
        archive.add(extra, "extras/aws")


@pytest.fixture(scope="module", params=["12", pytest.param("13", marks=pytest.mark.long)])
def packages(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Packages:
    return Packages(tmp_path_factory.mktemp("packages"), request.param)


@pytest.fixture
def system(packages: Packages, tmp_path: Path) -> Iterator[Chroot]:
    with debian_chroot(packages.debian, tmp_path, packages.directory) as chroot:
        yield chroot


def _install_stand_in(system: Chroot, name: str, fields: str = "") -> None:
    control = f"Package: {name}\nVersion: 9:9\nArchitecture: all\nMaintainer: -\nDescription: -"
    system.run(f"""mkdir -p /tmp/{name}/DEBIAN
        echo '{control}\n{fields}' >/tmp/{name}/DEBIAN/control
        dpkg-deb --build /tmp/{name}; dpkg --install /tmp/{name}.deb""")


def _link_agent(system: Chroot, target: str) -> None:
    system.run(f"mkdir -p /opt/novacron/current; ln -sfn ../{target} /opt/novacron/current/agent")


def _start(system: Chroot, program: str = "novacron") -> str:
    return system.run(
        f"rm -f /out; {program} up &>/out & until [ -s /out ]; do sleep .1; done; echo $!"
    )


def _stop(system: Chroot, pid: str) -> None:
    system.run(f"kill {pid}; while grep -qs . /proc/{pid}/cmdline; do sleep .1; done")


def test_proxmox_is_refused_and_no_package_changes(system: Chroot, packages: Packages) -> None:
    _install_stand_in(system, "pve-qemu-kvm", PVE_QEMU)
    _install_stand_in(system, "proxmox-ve", "Depends: pve-qemu-kvm")
    assert "Remv proxmox-ve" in system.run("apt-get install --simulate qemu-system-x86")
    before = system.run(STATES)
    output = system.run(f"apt-get install --yes {packages.get('1.0')}", fails=True)
    assert "this machine has Proxmox VE" in output
    assert system.run(STATES) == before


def test_other_release_is_refused_and_no_package_changes(
    system: Chroot, packages: Packages
) -> None:
    (other,) = SUITES.keys() - {system.debian}
    before = system.run(STATES)
    output = system.run(f"apt-get install --yes {packages.get('1.0', debian=other)}", fails=True)
    assert f"is for Debian {other}, but this machine runs Debian" in output
    assert system.run(STATES) == before


@pytest.mark.long
def test_readme_s_command_brings_a_node_s_packages_but_no_compiler_or_desktop(
    system: Chroot, packages: Packages
) -> None:
    directory = Path(packages.get("1.0")).parent
    simulation = f"cd {directory}; {install_command().removeprefix('sudo ')} --simulate"
    plan = system.run(simulation)
    for name in ("libvirt-daemon-system", "qemu-system-x86", "etcd-server", "borgbackup"):
        assert f"Inst {name} " in plan
    for name in ("gcc ", "qemu-system-gui ", "libgtk", "libavcodec"):
        assert f"Inst {name}" not in plan
    # Otherwise etcd starts before our preset exists.
    assert plan.index("Inst novacron ") < plan.index("Conf etcd-server ")

    _install_stand_in(system, "gstreamer1.0-libav")
    assert "Remv " not in system.run(simulation)


def test_package_has_a_changelog_a_manual_page_and_its_wheels_licences(
    packages: Packages, tmp_path: Path
) -> None:
    (package,) = packages.directory.glob(packages.get("1.0").removeprefix("/mnt/"))
    subprocess.run(("dpkg-deb", "--extract", package, tmp_path), check=True)
    share = tmp_path / "usr/share"
    changelog = gzip.decompress((share / "doc/novacron/changelog.Debian.gz").read_bytes())
    assert changelog.startswith(f"novacron (1.0-1+deb{packages.debian}) ".encode())
    assert b'"NovaCron 1.0"' in gzip.decompress((share / "man/man1/novacron.1.gz").read_bytes())
    assert (share / "doc/novacron/copyright").read_text().endswith(":\n\n  boto3 1: MIT\n")


@pytest.mark.parametrize("existed", [False, True])
@pytest.mark.long
def test_only_an_existing_etcd_is_enabled(
    system: Chroot, packages: Packages, existed: bool
) -> None:
    system.run("printf '#!/bin/sh\\nexit 101' | install /dev/stdin /usr/sbin/policy-rc.d")
    if existed:
        system.run(f"{INSTALL} etcd-server")
    output = system.run(f"{INSTALL} etcd-server {packages.get('1.0')}")
    assert output.rindex("Setting up") < output.index("sudo novacron up --install")
    system.run("dpkg-reconfigure etcd-server")
    state = system.run("systemctl is-enabled etcd || true")
    assert state == ("enabled" if existed else "disabled")


def test_upgrade_keeps_all_versions_and_moves_no_link(system: Chroot, packages: Packages) -> None:
    assert "sudo novacron up --install" in system.run(f"{INSTALL} {packages.get('1.0')}")
    _link_agent(system, "1.0/up")
    assert "sudo novacron up --install" in system.run(f"{INSTALL} {packages.get('1.1')}")
    assert system.run("/opt/novacron/current/agent/bin/novacron") == "first /opt/novacron/1.0/up"
    _link_agent(system, "1.1/agent/environment")
    output = system.run(f"{INSTALL} {packages.get('1.2')}")
    assert "novacron.cluster.upgrade -e novacron_version=1.2" in output
    assert system.run("novacron") == "first /opt/novacron/1.2/up"
    for version in ("1.0", "1.1"):
        system.run(f"/opt/novacron/{version}/up/bin/novacron")
        system.run(f"tar -tf /opt/novacron/archives/novacron-agent-{version}.tar")


@pytest.mark.long
def test_aws_extra_is_installed_on_request_and_after_upgrades(
    system: Chroot, packages: Packages
) -> None:
    system.run(f"{INSTALL} {packages.get('1.0')}")
    system.run("/opt/novacron/1.0/up/bin/python -c 'import boto3'", fails=True)
    system.run("mkdir -p /etc/novacron && touch /etc/novacron/extra-aws")
    system.run(f"dpkg-reconfigure novacron && {INSTALL} {packages.get('1.1')}")
    for version in ("1.0", "1.1"):
        system.run(f"/opt/novacron/{version}/up/bin/python -c 'import boto3'")


def test_other_build_replaces_only_an_unused_environment(
    system: Chroot, packages: Packages
) -> None:
    system.run(f"{INSTALL} {packages.get('1.0')}")
    pid = _start(system)
    assert "warning" not in system.run("dpkg-reconfigure novacron")
    assert "not replaced" in system.run(f"{INSTALL} --reinstall {packages.get('1.0', 'second')}")
    _stop(system, pid)
    _link_agent(system, "1.0/up")
    assert "not replaced" in system.run("dpkg-reconfigure novacron")
    assert system.run("novacron").startswith("first")
    system.run("rm /opt/novacron/current/agent; dpkg-reconfigure novacron")
    assert system.run("novacron").startswith("second")


@pytest.mark.long
def test_environment_of_an_older_python_is_rebuilt(system: Chroot, packages: Packages) -> None:
    system.run(f"{INSTALL} {packages.get('1.0')}")
    _link_agent(system, "1.0/up")
    system.run("cd /opt/novacron/1.0/up/lib; mv python3.* python3.9; dpkg-reconfigure novacron")
    assert system.run("novacron").startswith("first")


def test_killed_installation_can_be_repeated(system: Chroot, packages: Packages) -> None:
    system.run(f"""set -m; dpkg --install {packages.get("1.0")} &
        until [ -e /opt/novacron/.installing/up/bin/python ]; do sleep .01; done
        kill -KILL -- -$!; wait""")
    assert "dpkg --configure -a" in system.run("novacron", fails=True)
    system.run("dpkg --configure -a")
    assert system.run("novacron") == "first /opt/novacron/1.0/up"
    assert system.run("ls -A /opt/novacron").split() == ["1.0", "archives"]


@pytest.mark.long
def test_wheel_with_a_wrong_hash_installs_nothing(system: Chroot, packages: Packages) -> None:
    output = system.run(f"{INSTALL} {packages.get('1.0', 'damaged')}", fails=True)
    assert "DO NOT MATCH THE HASHES" in output
    assert system.run("ls -A /opt/novacron") == "archives"
    system.run("python3 -m compileall /usr/share/ansible/*/*/novacron/cluster/plugins")
    system.run("apt-get purge --yes novacron")
    assert system.run("find /opt /etc /usr -name '*novacron*'") == ""


@pytest.mark.long
def test_settings_of_root_do_not_affect_the_environment(system: Chroot, packages: Packages) -> None:
    system.run("printf '[install]\\nuser = true' >/etc/pip.conf")
    system.run(f"umask 077; PIP_TARGET=/srv PYTHONHOME=/srv {INSTALL} {packages.get('1.0')}")
    assert system.run("setpriv --reuid=65534 novacron") == "first /opt/novacron/1.0/up"


def test_removal_is_refused_while_in_use_and_keeps_data_and_qemu(
    system: Chroot, packages: Packages
) -> None:
    hypervisor = ("qemu-system-x86", "libvirt-daemon-system")
    for name in hypervisor:
        _install_stand_in(system, name)
    system.run(f"{INSTALL} {packages.get('1.0')}; apt-mark auto {' '.join(hypervisor)}")
    data = "/etc/novacron/key /var/lib/{novacron,etcd/novacron}/x /opt/novacron/1.0/agent/installed"
    system.run(f"for file in {data}; do install -D /etc/passwd $file; done")
    before, purge = system.run(STATES), "apt-get purge --yes --autoremove novacron"
    pid = _start(system)
    assert f"NovaCron is running (PID {pid})" in system.run(purge, fails=True)
    _stop(system, pid)
    _link_agent(system, "1.0/up")
    assert "novacron up --uninstall" in system.run(purge, fails=True)
    assert system.run(STATES) == before

    system.run(f"rm /opt/novacron/current/agent; {purge}; apt-get autoremove --yes; ls {data}")
    system.run("test -e /opt/novacron/1.0/up -o -e /opt/novacron/archives", fails=True)
    assert system.run(f"{STATES} {' '.join(hypervisor)}").count("install ok installed") == 2


def test_removal_after_an_interrupted_upgrade_keeps_the_running_version(
    system: Chroot, packages: Packages
) -> None:
    system.run(f"{INSTALL} {packages.get('1.0')}")
    _link_agent(system, "1.0/up")
    system.run(f"dpkg --unpack {packages.get('1.1')}; dpkg --purge novacron")
    assert system.run("/opt/novacron/current/agent/bin/novacron").startswith("first")


@pytest.mark.long
def test_real_package_installs_offline(tmp_path_factory: pytest.TempPathFactory) -> None:
    package = put_package(tmp_path_factory.mktemp("dist"))
    with debian_chroot(debian_release(), tmp_path_factory.mktemp("root"), package.parent) as system:
        system.run(f"{INSTALL} /mnt/{package.name}")
        assert VERSION in system.run("novacron --version")
        programs = f"/opt/novacron/{VERSION}/up/bin"
        system.run(f"{programs}/python -c 'import libvirt, standalone.service'")
        for part in ("agent", "controlplane", "vault"):
            system.run(f"{programs}/novacron-{part} --help")
            system.run(f"ls /opt/novacron/archives/novacron-{part}-{VERSION}-*.tar")
        settings = system.run("cat /usr/share/novacron/inventories/three/group_vars/all.yml")
        assert "novacron_archive_dir: /opt/novacron/archives\n" in settings
        completed = system.run("""source /usr/share/bash-completion/completions/novacron
            COMP_LINE='novacron doc' COMP_POINT=12 _novacron novacron doc; echo $COMPREPLY""")
        assert completed == "doctor"
        assert system.run("dpkg --verify novacron") == ""
