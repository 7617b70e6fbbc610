"""Terraform's changes of one VM's volumes wait for each other, and for the VM's operations."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.worlds.cli.terraform import SPEC, Failed, Instance, Run, new_vm
from tests.worlds.integration.terraform import simulated_cluster


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    home = str(tmp_path_factory.mktemp("terraform"))
    with simulated_cluster() as login:
        started = Run(login | {"HOME": home, "TF_DATA_DIR": home})
        yield started
        started.provider.journal.close()
        started.provider.cluster.transport.close()


def test_ten_volumes_of_one_vm_are_created_and_destroyed_in_parallel(run: Run) -> None:
    new_vm(run, "store").apply()
    volumes = [Instance(run, "volume", name=f"data-{n}", size_gib=1, vm="store") for n in range(10)]

    with ThreadPoolExecutor(len(volumes)) as pool:
        list(pool.map(Instance.apply, volumes))
        assert len(run.api("GET", "/vms/store")["spec"]["disks"]) == len(SPEC["disks"]) + 10
        list(pool.map(Instance.destroy, volumes))

    assert len(run.api("GET", "/vms/store")["spec"]["disks"]) == len(SPEC["disks"])


def test_template_chooses_the_ports_and_the_plan_warns_of_too_few(run: Run) -> None:
    Instance(run, "template", name="narrow", spec={"hot_plug_ports": 1}).apply()
    new_vm(run, "narrow", template="narrow").apply()
    run.warnings.clear()

    for name in ("first", "second"):
        assert run.warnings == []
        Instance(run, "volume", name=name, size_gib=1, vm="narrow").plan()

    assert "takes at most 1 more volumes, not 2" in run.warnings[0]


def test_volume_waits_for_a_migration_but_not_for_a_lasting_refusal(run: Run) -> None:
    new_vm(run, "moving").apply()
    run.provider.cluster.inventory(None).send("POST", "/vms/moving/actions/migrate", {})

    volume = Instance(run, "volume", name="late", size_gib=1, vm="moving").apply()
    assert run.api("GET", "/volumes/late")["vm_name"] == "moving"

    run.api("POST", "/vms/moving/snapshots", {"name": "nightly"})
    with pytest.raises(Failed, match="delete the snapshot first"):
        volume.destroy()
