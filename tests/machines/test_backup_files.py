"""Tests the helper that reads files from backups, as the agent's release archive builds it."""

from __future__ import annotations

import hashlib
import json
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from shared.parts.containers import HELPER_INITRD
from standalone.container_guest import ARTEFACT_DIR
from tests.lab.containers.builder import build_archives, run_in
from tests.lab.guests.container_artefacts import SOURCES
from tests.lab.layout import REPOSITORY
from tests.machine_cache import cached
from tests.machines.cluster import BACKUP_TARGET, Cluster
from tests.machines.debian_root import ensure_debian, suite_of
from tests.machines.emulator import LIMIT_S, M1, M2, wait_for

pytestmark = pytest.mark.machines

# The steps of the roles `release` and `agent`, outside the machines, which reach no mirror.
BUILD = """\
cd /tmp
tar --extract --file /media/novacron-agent-*.tar
python3 -m venv agent
agent/bin/pip install --no-index --require-hashes --find-links wheels --requirement requirements.txt
agent/bin/python -P -m agent.containers /mnt
"""
# Without writeback, only the journal has the file. Without the guest agent, nothing is frozen.
WRITE = """\
echo 0 >/proc/sys/vm/dirty_writeback_centisecs
mkdir /debian
mount -t ext4 /dev/vda1 /debian
cd /debian
mkdir srv/data
head -c 3000000 /dev/urandom >srv/data/report
chroot . /usr/bin/sync srv/data/report srv/data srv
sha256sum <srv/data/report
"""
END_AGENT = "sleep 10; killall -KILL qemu-ga"
DIRECTORY = "/root/1/srv/data"
FIND_HELPER = "pgrep -f 'guest=novacron-disks-files-[0-9]'"


@pytest.fixture(scope="session")
def artefacts(pytestconfig: pytest.Config) -> Path:
    debian = ensure_debian(pytestconfig.getoption("debian"))

    def build(entry: Path) -> None:
        with tempfile.TemporaryDirectory() as dist:
            build_archives(suite_of(debian), Path(dist))
            run_in(debian / "root", BUILD, entry, Path(dist))

    sources = sorted(path for pattern in SOURCES for path in REPOSITORY.glob(pattern))
    return cached("machine-helper", (str(debian), BUILD, *sources), build)


@pytest.fixture
def helper_node(artefacts: Path, cluster: Cluster) -> Iterator[None]:
    """Only m1 can run helpers."""
    for file in artefacts.glob("container-*"):
        with file.open("rb") as content:
            install = f"install -m 644 /dev/stdin {ARTEFACT_DIR / file.name}"
            subprocess.run((*M1.ssh, install), stdin=content, check=True, timeout=LIMIT_S)
    yield
    M1.run(f"rm {ARTEFACT_DIR}/container-*")


@pytest.mark.usefixtures("helper_node")
def test_synced_file_of_a_debian_guest_is_downloaded(
    debian_image: Path, cluster: Cluster, tmp_path: Path
) -> None:
    cluster.novacron(f"image upload debian {debian_image}")
    cluster.defer("image rm debian --yes")
    # Debian's kernel and disk, with the tiny init: nested in an emulator, udev can time out.
    guest = cluster.create_guest("web", M2, "--image debian --disk root=1")
    checksum = guest.run(WRITE).split()[0]
    guest.start(END_AGENT)
    wait_for(lambda: "guest_agent.0' state='disconnected" in guest.domain_xml(), "its agent's end")
    cluster.novacron(f"backup run web --target {BACKUP_TARGET}")
    backup = cluster.novacron("backup ls --vm web -o name").split()[0]
    assert not json.loads(cluster.novacron(f"backup show {backup} -o json"))["quiesced"]
    cluster.novacron("vm rm web --purge --yes")
    wait_for(lambda: HELPER_INITRD in cluster.inventory(M1).artefacts, "the artefacts")

    assert "report" in cluster.novacron(f"backup files {backup} {DIRECTORY}")
    cluster.novacron(f"backup get {backup} {DIRECTORY}/report --to {tmp_path}/report")
    assert hashlib.sha256((tmp_path / "report").read_bytes()).hexdigest() == checksum
    cluster.novacron(f"backup get {backup} {DIRECTORY} --to {tmp_path}/data.tar")
    with tarfile.open(tmp_path / "data.tar") as archive:
        member = archive.extractfile("data/report")
        assert member is not None
        assert hashlib.sha256(member.read()).hexdigest() == checksum
    assert "BOOTX64.EFI" in cluster.novacron(f"backup files {backup} /root/15/EFI/BOOT")

    process = f"/proc/{int(M1.run(FIND_HELPER))}"
    assert "kvm-vcpu" in M1.run(f"ls -l {process}/fd")
    assert M1.run(f"stat --format=%U {process}") == "libvirt-qemu\n"
    profile, mode = M1.run(f"cat {process}/attr/current").split()
    assert (profile.startswith("libvirt-"), mode) == (True, "(enforce)")

    cut = tmp_path / "cut"
    cut.mkdir()
    with ThreadPoolExecutor() as pool:
        download = pool.submit(cluster.attempt, f"backup get {backup} /root/1 --to {cut}/all.tar")
        wait_for(lambda: any(file.stat().st_size for file in cut.iterdir()), "the download")
        M1.run("kill -KILL $(systemctl show --property MainPID --value novacron-agent)")
        assert download.result().returncode != 0
    assert list(cut.iterdir()) == []
    wait_for(lambda: M1.attempt(FIND_HELPER).returncode == 1, "the helper's end")
    wait_for(lambda: not M1.run("ls /run/novacron/disks"), "the end of its relays")
