"""Simulates the guest of a self-test, whose blocks are in the simulated memory and volumes."""

from __future__ import annotations

from agent.simulated.guest import SimulatedDomain
from agent.simulated.storage import SimulatedStorage
from shared.firmware.selftest_guest import BLOCKS, checksum


def answer_digits(domain: SimulatedDomain, storage: SimulatedStorage, typed: bytes) -> None:
    """Write the block of each typed digit, and print the checksums, as the real guest does."""
    for block in (byte - ord("0") for byte in typed):
        if 0 <= block < BLOCKS:
            disk = next(iter(domain.disks.values()))
            domain.test_blocks.add(block)
            storage.write(disk, block, block + 1)
            intact = {number for number, value in storage.read(disk).items() if value == number + 1}
            sums = f"{checksum(domain.test_blocks)} {checksum(intact)}"
            domain.console.append(f"selftest {block} {sums}\r\n")
