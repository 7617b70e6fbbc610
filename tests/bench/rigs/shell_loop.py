"""Starts domains from an image as a script would: qemu-img, virsh define, virsh start, in turn.

Their XML is that of a VM of ours, without what only ours has: metadata and what cloud-init reads.
"""

from __future__ import annotations

import copy
import subprocess
import time
import uuid
from pathlib import Path

from lxml import etree

from agent.hypervisor.disk_names import SEED_TARGET
from tests.lab.cluster import Lab
from tests.lab.nodes import POOLS, LightNode
from tests.lab.state import anchor_program

DIRECTORY = "novacron-bench"
BASE = f"{POOLS['default']}/shell-base"
SCRIPT = """\
set -e
for number in $(seq {count}); do
    qemu-img create -q -f qcow2 -F raw -b {base} {disks}/shell-$number.qcow2 {size_gib}G
    virsh -q define /run/{directory}/shell-$number.xml
    virsh -q start shell-$number
done
"""
CLEANING = """\
for number in $(seq {count}); do
    virsh -q destroy shell-$number
    virsh -q undefine shell-$number
    rm {disks}/shell-$number.qcow2
done
"""


class ShellLoop:
    def __init__(
        self, lab: Lab, node: LightNode, image: Path, model_xml: str, count: int, size_gib: int
    ) -> None:
        """``model_xml`` is the XML of a domain of ours with one disk, from the same image."""
        self._inside = (
            *("nsenter", f"--target={lab.link.pid_of(anchor_program(node.name))}"),
            *("--mount", "--uts", "--net", "--wd=/", "--", "sh", "-c"),
        )
        self._values = {
            "count": count,
            "base": BASE,
            "disks": POOLS["default"],
            "size_gib": size_gib,
            "directory": DIRECTORY,
        }
        node.inside(BASE).write_bytes(image.read_bytes())
        folder = node.directory / "run" / DIRECTORY
        folder.mkdir()
        for number in range(1, count + 1):
            (folder / f"shell-{number}.xml").write_bytes(_domain(model_xml, f"shell-{number}"))

    def time_s(self) -> float:
        """Start all domains, and end them again; return how long their start took."""
        began_s = time.monotonic()
        self._run(SCRIPT)
        took_s = time.monotonic() - began_s
        self._run(CLEANING)
        return took_s

    def _run(self, script: str) -> None:
        subprocess.run([*self._inside, script.format(**self._values)], check=True)


def _domain(model_xml: str, name: str) -> bytes:
    root = copy.deepcopy(etree.fromstring(model_xml.encode()))
    for path, text in (("./name", name), ("./uuid", str(uuid.uuid5(uuid.NAMESPACE_DNS, name)))):
        element = root.find(path)
        assert element is not None, f"a domain has {path}"
        element.text = text
    for unwanted in (*root.findall("./metadata"), *root.findall("./title")):
        root.remove(unwanted)
    for disk in root.findall("./devices/disk"):
        target, source = disk.find("target"), disk.find("source")
        assert target is not None, "a disk has a target"
        assert source is not None, "a disk has a source"
        if target.get("dev") == SEED_TARGET:
            disk.getparent().remove(disk)  # type: ignore[union-attr]
        else:
            source.set("file", f"{POOLS['default']}/{name}.qcow2")
    for log in root.findall("./devices/serial/log") + root.findall("./devices/console/log"):
        log.set("file", f"{POOLS['novacron-console']}/{name}.log")
    return etree.tostring(root)
