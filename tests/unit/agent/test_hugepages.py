"""Tests how a node's huge pages are counted, and what the doctor says of them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import libvirt
import pytest

from agent import doctor
from agent.hugepages import mounted_sizes_mib, read_hugepages
from agent.libvirt.node.facts import hugepages_for_vms
from shared.derived.findings import Verdict
from shared.parts.inventory import HugePageFacts


def reserve(root: Path, size_mib: int, total: int, free: int, reserved: int = 0) -> None:
    files = root / f"hugepages-{size_mib * 1024}kB"
    files.mkdir(parents=True)
    for name, count in (("nr", total), ("free", free), ("resv", reserved)):
        (files / f"{name}_hugepages").write_text(f"{count}\n")


class Domain:
    def __init__(self, attributes: str | None) -> None:
        self._attributes = attributes

    def metadata(self, *_: object) -> str:
        if self._attributes is None:
            error = libvirt.libvirtError("no metadata")
            error.err = (libvirt.VIR_ERR_NO_DOMAIN_METADATA, *(None,) * 8)
            raise error
        return f"<vm id='vm-1' generation='1' {self._attributes}/>"


class Connection:
    def __init__(self, *attributes: str | None) -> None:
        self._domains = [Domain(each) for each in attributes]

    def listAllDomains(self, _: int) -> list[Domain]:
        return self._domains


def counted(root: Path, *guests: str | None) -> list[HugePageFacts]:
    connection: Any = Connection(*guests)
    return list(hugepages_for_vms(connection, root))


def test_reserved_pages_are_not_free(tmp_path: Path) -> None:
    reserve(tmp_path, 2, total=512, free=100, reserved=60)
    reserve(tmp_path, 1024, total=0, free=0)
    reserve(tmp_path, 64, total=8, free=8)
    assert list(read_hugepages(tmp_path)) == [HugePageFacts(size_mib=2, total=512, free=40)]
    assert list(read_hugepages(tmp_path / "none")) == []


def test_pages_of_running_vms_count_and_those_of_others_do_not(tmp_path: Path) -> None:
    reserve(tmp_path, 2, total=1000, free=400)
    ours = "hugepages_mib='2' memory_mib='1000'"
    (pages,) = counted(tmp_path, ours, "memory_mib='4096'", None)
    assert pages == HugePageFacts(size_mib=2, total=900, free=400)
    # A guest that starts has not taken all of its pages yet.
    (pages,) = counted(tmp_path, ours, ours)
    assert pages.total == 1000


def test_the_doctor_misses_the_hugetlbfs_of_a_size(tmp_path: Path) -> None:
    mounts = tmp_path / "mounts"
    mounts.write_text(
        "proc /proc proc rw,nosuid 0 0\n"
        "hugetlbfs /dev/hugepages hugetlbfs rw,relatime,pagesize=2M 0 0\n"
    )
    pages = [HugePageFacts(size_mib=size, total=4, free=1) for size in (2, 1024)]
    good, missing = doctor.hugepages(pages, mounted_sizes_mib(mounts))
    assert (good.verdict, good.detail) == (Verdict.OK, "1 of 4 are free")
    assert missing.verdict is Verdict.FAILED
    assert "pagesize=1024M" in missing.remedy


@pytest.mark.parametrize("size_mib", [2, 1024])
def test_huge_pages_of_a_node_are_counted_by_size(tmp_path: Path, size_mib: int) -> None:
    reserve(tmp_path, size_mib, total=3, free=3)
    assert counted(tmp_path) == [HugePageFacts(size_mib=size_mib, total=3, free=3)]
