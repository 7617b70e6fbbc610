"""Tests the packing bench on a few VMs, and that it passes without its trace."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.bench import bench_packing
from tests.bench.bench_packing import TRACE, Size

HEAD = "name,cpu_milli,memory_mib,num_gpu,gpu_milli"
ROWS = ("a,1500,0,0,", "b,64000,262144,1,460", "c,64000,1024,8,1000", "d,30000,1024,1,540")


def test_without_the_trace_it_says_so(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for data in (None, tmp_path):
        assert all(result.holds for result in bench_packing.run(data))
        assert "--data DIR" in capsys.readouterr().out


def test_amounts_are_rounded_up_and_servers_counted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / TRACE).write_text("\n".join((HEAD, *ROWS)))
    first, *_, last = bench_packing.read_trace(tmp_path / TRACE)
    assert (first, last) == (Size(2, 1), Size(30, 1024, 540))
    monkeypatch.setattr(bench_packing, "SERVERS", 4)
    found = {result.name: result.value for result in bench_packing.run(tmp_path)}
    # Both large VMs have 64 of 96 vCPUs, and of 128.
    assert found["packing.gpus.policy_pack"] == found["packing.gpus.loop_fullest"] == 2
    assert found["packing.cpu_memory.policy_pack"] == 2
