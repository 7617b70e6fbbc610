"""Runs the first command of every guide, and the routine tasks, against a simulated cluster.

A guide is every page in ``docs/`` that the index does not list as reference or for contributors.
"""

from __future__ import annotations

import re
import shlex
import tarfile
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from controlplane.features.backups import simulated_sources
from standalone.demo.topics import clouds
from standalone.simulated_source import VCENTER_URL
from tests.integration import registry
from tests.reference.command_lines import commands_in_blocks
from tests.source_tree import ROOT, text
from tests.worlds.integration.manual_reader import Reader, local_registry, new_reader

INDEX = text("docs/README.md")
NO_GUIDES = re.findall(r"^\| \[.*?\]\((.*?)\)", INDEX[INDEX.index("## Reference") :], re.MULTILINE)
GUIDES = {
    path.stem: commands
    for path in sorted((ROOT / "docs").glob("*.md"))
    if path.name not in NO_GUIDES and (commands := list(commands_in_blocks(path.read_text())))
}
# First commands that need more than a simulated cluster, and the test module that runs each.
RUN_ELSEWHERE = {
    "ceph": ("ceph osd pool create vms", "system/features/test_ceph.py"),
    "demo": ("novacron demo", "unit/standalone/test_demo.py"),
    "failures": (
        "ansible-playbook -i mine novacron.cluster.replace_etcd_member -e novacron_member=m3",
        "system/deployment/test_site_faults.py",
    ),
    "infrastructure-as-code": ("export NOVACRON_ENDPOINT=", "integration/apply/test_manual.py"),
    "install": ("apt update", "system/deployment/test_package.py"),
    # The first line that is a command by itself, within the script of `cluster roll --run`.
    "maintenance": ("export DEBIAN_FRONTEND=", "system/deployment/test_site_updates.py"),
    "node-networks": (
        "ansible-playbook -i mine novacron.cluster.network --check --diff",
        "system/deployment/test_site_network.py",
    ),
    "tutorial": ("apt update", "system/deployment/test_tutorial.py"),
}
PUBLIC = "network create public --uplink wan --subnet 192.0.2.0/24 --first 192.0.2.100"
# What a guide takes for granted, besides what ``new_reader`` creates.
COMMANDS_BEFORE = {
    "backup": ("vm create web-1 --template web",),
    "copies": ("vm create web-1 --template web",),
    "disaster-recovery": ("tenant create web",),
    "encryption": ("tenant create web",),
    "export": ("vm create web-1 --template web",),
    "federation": ("tenant create web",),
    "file-restore": ("vm create web-1 --template web", "backup run web-1 --target main"),
    "hot-plug": ("vm create web-1 --template web",),
    "limits": ("vm create web-1 --template web",),
    "networks": (f"{PUBLIC} --last 192.0.2.199",),
    "undelete": ("vm create web-1 --template web", "vm rm web-1 --yes"),
    "virtual-ips": (
        "network create prod --bridge br0 --vlan 4 --subnet 10.0.4.0/24",
        "vm create lb-1 --template web --nic prod",
    ),
}
STATUSES = {"apply": 10}


def prepare(page: str, reader: Reader) -> list[str]:
    """Give a guide its files and the machines that it names; return its first command."""
    write, words = reader.write, list(GUIDES[page][0][1:])
    for command in COMMANDS_BEFORE.get(page, ()):
        reader.run(*shlex.split(command))
    match page:
        case "apply":
            write("infra/vm.yaml", text("docs/apply.md").split("```yaml\n")[1].split("```")[0])
        case "clouds" | "cloud-credentials" | "off-site":
            write("accessKeys.csv", clouds.KEY)
        case "cloud-migration":
            write("accessKeys.csv", clouds.KEY)
            reader.run("cloud", "create", "amazon", clouds.URL, "--key-file", "accessKeys.csv")
        case "containers":
            write("pw", registry.PASSWORD)
        case "file-restore":
            words[-1] = reader.get("backups")["items"][0]["id"]
        case "holds" | "recover-vms":
            reader.mark_restored()
        case "images":
            reader.run("template", "rm", "web", "--yes")
            reader.run("image", "rm", "debian-13", "--yes")
        case "node-loss" | "node-replacement":
            reader.power_off(words[-1])
        case "use-vms":
            key = Ed25519PrivateKey.generate().public_key()
            write(".ssh/id_ed25519.pub", key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH))
        case "vsphere":
            write("pw", simulated_sources.PASSWORD)
            return [VCENTER_URL if word.startswith("vsphere://") else word for word in words]
        case "windows":
            write("windows-11.iso", bytes(0x8000) + b"\x01CD001".ljust(0x8000, b"\0"))
    return words


@pytest.fixture
def reader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Reader]:
    with new_reader(tmp_path, monkeypatch) as made:
        yield made


def test_other_first_commands_have_a_test_of_their_own() -> None:
    firsts = {page: " ".join(commands[0]) for page, commands in GUIDES.items()}
    others = {page for page, command in firsts.items() if not command.startswith("novacron ")}
    assert others | {"demo"} == set(RUN_ELSEWHERE), "label other blocks, as ```text"
    for page, (command, module) in RUN_ELSEWHERE.items():
        assert firsts[page].startswith(command)
        assert (ROOT / "tests" / module).is_file()


@pytest.mark.parametrize("page", sorted(GUIDES.keys() - {*RUN_ELSEWHERE, "containers"}))
def test_first_command_of_a_guide_succeeds(page: str, reader: Reader) -> None:
    assert GUIDES[page][0][0] == "novacron"
    reader.run(*prepare(page, reader), status=STATUSES.get(page, 0))


def test_first_command_for_containers_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with local_registry(tmp_path, monkeypatch) as url, new_reader(tmp_path, monkeypatch) as reader:
        words = prepare("containers", reader)
        reader.run(*(url if word.startswith("oci://") else word for word in words))


def follow(reader: Reader, page: str, heading: str, others: Callable[[], None]) -> None:
    """Run the commands of a section; ``others`` does the work of another program."""
    section = text(f"docs/{page}.md").split(f"# {heading}\n")[1].split("\n#")[0]
    for program, *words in commands_in_blocks(section):
        if program == "novacron":
            reader.run(*words)
        else:
            others()


def test_node_is_rebooted_without_its_vms(reader: Reader) -> None:
    reader.run("node", "cordon", "n1", "n3")
    reader.run("vm", "create", "web-1", "--template", "web")
    reader.run("node", "uncordon", "n1", "n3")

    def reboot() -> None:
        assert reader.get("vms/web-1")["status"]["node_name"] != "n2"
        reader.power_off("n2")
        reader.power_on("n2")

    follow(reader, "hosts", "Update Debian and reboot a node", reboot)
    node = reader.get("nodes/n2")
    assert (node["cordoned"], node.get("hands_off", False)) == (False, False)


def test_running_vms_start_again_after_a_shutdown_of_all_nodes(reader: Reader) -> None:
    for name, pool in (("local", "default"), ("shared", "shared"), ("off", "shared")):
        options = f"--flavor small --image debian-13 --disk root=10@{pool}"
        reader.run("vm", "create", name, *options.split())
    reader.run("vm", "stop", "off")
    _, shutdown, start, *_ = (words[1:] for words in GUIDES["cluster-shutdown"])

    def state() -> list[tuple[str, int]]:
        statuses = (reader.get(f"vms/{name}")["status"] for name in ("local", "shared", "off"))
        return [(status["phase"], status["generation"]) for status in statuses]

    reader.run(*shutdown, "--yes")
    reader.power_off("n1", "n2", "n3")
    reader.power_on("n1", "n2", "n3")
    reader.run(*start)
    reader.wait_for(lambda: state() == [("Running", 2), ("Running", 2), ("Stopped", 1)])


def test_file_and_then_its_vm_are_restored(reader: Reader) -> None:
    backup = prepare("file-restore", reader)[-1]
    for _, *words in GUIDES["file-restore"]:
        said = reader.run(*(backup if word == "BACKUP" else word for word in words))
    assert Path("fstab").read_text().startswith("LABEL=root")
    assert said.endswith(f"novacron backup get {backup} /root/2/etc/fstab\n")
    reader.run("backup", "get", backup, "/root/2")
    with tarfile.open("root-2.tar") as archive:
        assert archive.getmember("root-2/etc/os-release").issym()

    # As in the tutorial, the backup still has its helper.
    reader.run("vm", "stop", "web-1")
    reader.run("backup", "restore", backup, "--over", "web-1", "--yes")


@pytest.mark.long
def test_vm_moves_to_a_cloud_and_returns(reader: Reader) -> None:
    prepare("cloud-migration", reader)
    for command in (
        "flavor create m.small --vcpus 1 --memory 1GiB",
        "cloud set amazon --map flavor:m.small=t3.small --map network:lan=subnet-1",
        "cloud set amazon --limit default=100",
        f"price-list create amazon --cloud amazon --from {datetime.now(UTC):%Y-%m} --currency EUR "
        "--flavor-hour t3.small=0.02 --disk-gib-month gp3=0.1",
        "vm create web-1 --template web",
    ):
        reader.run(*command.split())
    follow(reader, "cloud-migration", "Move a VM, and return", pytest.fail)
    assert reader.get("vms/web-1")["moved"] is None
    assert "Stopped, held" in reader.run("vm", "ls")
