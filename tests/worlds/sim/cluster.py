"""Shares the fixtures of ``tests/sim/harness/test_cluster.py``."""

from __future__ import annotations

from controlplane.services.schemas.requests import NewVm
from shared.model import BootSpec, VmSpec

NEW_VM = NewVm(
    name="web-1", spec=VmSpec(vcpus=1, memory_mib=512, boot=BootSpec(kernel="tiny-kernel"))
)
