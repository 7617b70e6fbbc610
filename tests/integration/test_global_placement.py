"""The command line has a real hub choose among real cells, and waits for the VM there."""

from __future__ import annotations

import re
from contextlib import AsyncExitStack

import pytest

from controlplane.cli.core.errors import Exit
from tests.worlds.integration.federation import Lab, done, has_status
from tests.worlds.integration.restore import novacron

pytestmark = pytest.mark.etcd

CREATE = "--all-cells vm create web-1 --vcpus 1 --memory 64 --kernel tiny-kernel"


async def test_vm_is_planned_and_created_in_the_cell_with_a_label() -> None:
    async with AsyncExitStack() as stack:
        lab = Lab(stack)
        for name in ("berlin", "rome"):
            await lab.start(name)
        await lab.join("rome")
        await done(lab.hub.api, "PATCH", "/cells/rome", {"labels": {"region": "eu"}})
        await done(lab.hub.api, "PATCH", "/tenants/default", {"cells": ["rome"]})
        token = await lab.user("ada", "*")
        rome = await lab.client(token, "rome")
        await has_status(rome, "/vms", 200)

        async def create(options: str) -> tuple[int, str]:
            ran = await novacron(lab.hub, *f"{CREATE} {options}".split(), token=token)
            return ran.code, ran.out + ran.errors

        code, text = await create("--cell-label region=eu --prefer latency --dry-run")
        assert code == Exit.OK, text
        assert re.search(r"rome +yes +- +\d+ ms.*\nberlin +no .* it lacks region=eu", text), text
        code, text = await create("--cell-label region=us --dry-run")
        assert (code, "no cell can take web-1" in text) == (Exit.UNSCHEDULABLE, True), text
        code, text = await create("--cell-label region=eu")
        assert (code, "web-1 created: Running on rome" in text) == (Exit.OK, True), text
        assert [vm.name for vm in await rome.vms()] == ["web-1"]
        assert (await create(""))[0] == Exit.CONFLICT


async def test_cell_without_the_tenants_key_is_passed_over() -> None:
    async with AsyncExitStack() as stack:
        lab = Lab(stack)
        for name in ("berlin", "rome"):
            await lab.start(name)
        await lab.join("rome")
        await done(lab.hub.api, "PATCH", "/cells/rome", {"labels": {"region": "eu"}})
        await done(lab.hub.api, "POST", "/tenants", {"name": "web"})
        await done(lab.hub.api, "PATCH", "/tenants/web", {"cells": ["rome"]})
        await done(lab.hub.api, "POST", "/tenants/web/key", {"without_backup": True})
        token = await lab.user("ada", "*")
        rome = await lab.client(token, "rome")
        await has_status(rome, "/tenants/web", 200)
        create = f"--tenant web {CREATE} --cell-label region=eu".split()

        ran = await novacron(lab.hub, *create, token=token)
        assert "rome: its disks would be in clear" in ran.errors
        await done(lab.cells["rome"].api, "POST", "/tenants/web/key", {"without_backup": True})
        ran = await novacron(lab.hub, *create, token=token)
        assert ran.code == Exit.OK, ran.errors
