"""Tests how the timer's file, EDAC's counters and /proc/mdstat are read, also broken ones."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from agent.hardware.smartctl import parse_disk
from agent.hardware.timer_file import FILE_BYTES_MAX, LINE_BYTES_MAX
from shared.messages.hardware import ReadState
from shared.runtime.codec import pack
from tests.worlds.agent.hardware_files import HardwareFiles, attribute, nvme, sata

MDSTAT = """\
Personalities : [raid0] [raid1] [raid6] [raid5] [raid4]
md0 : active raid1 sdc1[2](S) sdb1[1] sda1[0]
      1046528 blocks super 1.2 [2/2] [UU]
      [==>..................]  check = 12.6% (131900/1046528) finish=1.5min speed=9900K/sec

md1 : active raid5 sdf1[4] sde1[2](F) sdd1[0] sdg1[1]
      2093056 blocks super 1.2 level 5, 512k chunk, algorithm 2 [3/2] [UU_]
      [>....................]  recovery =  1.0% (10900/1046528) finish=9.1min speed=1800K/sec
      bitmap: 0/1 pages [0KB], 65536KB chunk

md2 : active raid0 sdi1[1] sdh1[0]
      2093056 blocks super 1.2 512k chunks

md3 : inactive sdj1[0](S)
      1046528 blocks super 1.2

md126 : active (auto-read-only) raid1 sdk[1] sdl[0]
      1046528 blocks super external:/md127/0 [2/2] [UU]
      \tresync=PENDING

md127 : inactive sdl[1](S) sdk[0](S)
      5288 blocks super external:imsm

unused devices: <none>
"""


@pytest.fixture
def files(tmp_path: Path) -> HardwareFiles:
    return HardwareFiles(tmp_path)


@pytest.mark.parametrize(
    ("row", "counters"),
    [
        (attribute(5, "Reallocated_Sector_Ct", "8 (2000 0)"), {"reallocated_sectors": 8}),
        (attribute(198, "Offline_Uncorrectable", "3/77"), {"uncorrectable_sectors": 3}),
        (attribute(197, "Current_Pending_ECC_Cnt", 1), {}),
        (attribute(197, "Not_In_Use", 9), {}),
        (attribute(177, "Wear_Leveling_Count", 1661, value=91), {"wear_percent": 9}),
        (attribute(169, "Remaining_Lifetime_Perc", 96), {"wear_percent": 4}),
        (attribute(230, "Media_Wearout_Indicator", value=1), {}),
        (attribute(233, "Total_LBAs_Written", value=1), {}),
    ],
)
def test_sata_attributes_count_by_number_and_name(row: dict, counters: dict[str, int]) -> None:
    output = sata("A") | {"rotation_rate": 0, "ata_smart_attributes": {"table": [row]}}
    assert parse_disk("/dev/sda", output).counters == {"smart_failures": 0, **counters}


@pytest.mark.parametrize(("warning", "failures"), [(0, 0), (2, 0), (4, 1), (6, 1), (13, 3)])
def test_nvme_temperature_warning_is_no_failure(warning: int, failures: int) -> None:
    assert parse_disk("/dev/nvme0", nvme("A", warning)).counters["smart_failures"] == failures


def test_sas_disk_has_defects_and_uncorrected_errors() -> None:
    log = {"read": {"total_uncorrected_errors": 2}, "write": {"total_uncorrected_errors": 1}}
    output = {
        "smart_status": {"passed": True},
        "scsi_grown_defect_list": 56,
        "scsi_error_counter_log": log,
    }
    expected = {"smart_failures": 0, "reallocated_sectors": 56, "media_errors": 3}
    assert parse_disk("/dev/sda", output).counters == expected


DEFECTS = {"scsi_grown_defect_list": 0}


@pytest.mark.parametrize(
    ("output", "note"),
    [
        ({"scsi_model_name": "HPE LOGICAL VOLUME"}, "a RAID volume"),
        ({"scsi_model_name": "LSI Logical Volume", **DEFECTS}, "a RAID volume"),
        ({"scsi_model_name": "DELL PERC H730P Mini", **DEFECTS}, "a RAID volume"),
        ({"scsi_model_name": "AVAGO MR9361-8i", **DEFECTS}, "a RAID volume"),
        ({"scsi_model_name": "Areca ARC-1883-VOL#000", **DEFECTS}, "a RAID volume"),
        ({"model_name": "DELLBOSS VD"}, "a RAID volume"),
        (nvme("A") | {"model_name": "HPE NS204i-p Gen10+ Boot Controller"}, "a RAID volume"),
        ({"scsi_model_name": "Adaptec data"}, "no error counters"),
        ({"model_name": "LIO-ORG lun0", "device": {"protocol": "SCSI"}}, "no error counters"),
        ({"scsi_model_name": "SEAGATE ST600MM0006", **DEFECTS}, ""),
        ({"model_name": "SuperCache SSD", "device": {"protocol": "ATA"}}, ""),
    ],
)
@pytest.mark.parametrize("state", ["read", "asleep"])
def test_controllers_verdict_on_a_volume_counts_only_if_it_is_bad(
    files: HardwareFiles, output: dict, note: str, state: str
) -> None:
    files.disks(
        *(
            (state, output | {"serial_number": str(passed), "smart_status": {"passed": passed}})
            for passed in (True, False)
        )
    )
    good, bad = files.read().parts
    assert good.state == ("unsupported" if note else state)
    assert good.note.startswith(note)
    assert bad.counters["smart_failures"] == 1


def test_sleeping_hanging_virtual_and_broken_disks_hide_no_other(files: HardwareFiles) -> None:
    old = sata("A", pending=2) | {"local_time": {"time_t": 1_700_000_000}}
    virtual = {"smartctl": {"exit_status": 4}, "model_name": "PERC H730"}
    refused = {"smartctl": {"exit_status": 2, "messages": [{"string": "open failed"}]}}
    files.disks(("asleep", old), ("timeout", sata("B")), virtual, refused, sata("E"), sata("F"))
    files.smart_file.write_text(files.smart_file.read_text().replace('"E"', '"E'))

    parts = files.read().parts

    states = ["asleep", "failed", "unsupported", "failed", "failed", "read"]
    assert [part.state for part in parts] == states
    assert (parts[0].counters["pending_sectors"], parts[0].as_of.year) == (2, 2023)
    assert (parts[1].id, parts[1].counters, parts[3].note) == ("B", {}, "open failed")


def test_paths_to_one_disk_are_one_part_with_the_worst_counters(files: HardwareFiles) -> None:
    files.disks(("timeout", sata("A")), sata("A", pending=10), sata("A", pending=9))
    (disk,) = files.read().parts
    assert (disk.state, disk.counters["pending_sectors"]) == (ReadState.READ, 10)


def test_odd_values_of_a_disk_can_be_sent_and_printed(files: HardwareFiles) -> None:
    odd = {"local_time": {"time_t": 10**18}, "user_capacity": [], "model_name": "x" * 5000}
    files.disks(nvme(" A\x1b\n ", media_errors=2**100, used=-1) | odd)
    (disk,) = (report := files.read()).parts
    assert (disk.id, disk.counters) == ("A", {"smart_failures": 0, "media_errors": 2**53})
    assert len(pack(report)) < 500


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda text: "", "first line"),
        (lambda text: "[" * 50_000, "first line"),
        (lambda text: text.replace('"format": 1', '"format": 2'), "first line"),
        (lambda text: text[:-20], "its end is missing"),
        (lambda text: text.replace('"scanned": true', '"scanned": false'), "--scan failed"),
        (lambda text: text.replace("ST4000", "x" * LINE_BYTES_MAX), "a line of more"),
        (lambda text: text + "\n" * FILE_BYTES_MAX, "larger than 8 MiB"),
        (lambda text: text.replace("\n", "\n{}" * 300 + "\n", 1), "more than 256 disks"),
    ],
)
def test_broken_file_has_no_disks_and_says_why(files: HardwareFiles, change, error: str) -> None:
    files.disks(sata("A"))
    files.smart_file.write_text(change(files.smart_file.read_text()))
    report = files.read()
    assert not report.parts
    assert error in report.smart_error


@pytest.mark.parametrize(("age_h", "error"), [(4, "older than 3 hours"), (-4, "in the future")])
def test_stale_file_has_no_disks(files: HardwareFiles, age_h: int, error: str) -> None:
    files.disks(sata("A"), age_s=age_h * 3600)
    assert not files.read().parts
    assert error in files.read().smart_error


def test_pipe_in_place_of_the_file_does_not_block(files: HardwareFiles) -> None:
    files.smart_file.parent.mkdir(parents=True)
    os.mkfifo(files.smart_file)
    assert "not a regular file" in files.read().smart_error


def test_only_arrays_that_lack_members_are_degraded(files: HardwareFiles) -> None:
    files.write("proc/mdstat", MDSTAT)
    files.write("sys/block/md1/md/uuid", "5e1f-77\n")
    found = [(part.id, part.counters.get("missing_members")) for part in files.read().parts]
    assert found == [("md0", 0), ("5e1f-77", 1), ("md2", 0), ("md3", None), ("md126", 0)]


def test_memory_controller_names_the_modules_with_errors(files: HardwareFiles) -> None:
    files.memory()
    assert files.read().parts[0].note == ""
    files.memory(corrected=10)
    assert files.read().parts[0].note == "errors in DIMM_B1"
