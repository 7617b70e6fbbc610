"""Tests `novacron vm-group` on the real API."""

from __future__ import annotations

import re

import pytest

from controlplane.commands.resources.templates import CreateTemplate
from controlplane.features.vm_groups.commands.members import TakeStep
from controlplane.features.vm_groups.commands.plan import Action, Step, Surroundings
from shared.records.spec_patch import BootPatch, SpecParts
from shared.records.templates import Template
from shared.records.vm_groups import VmGroup
from tests.worlds.api.world import BORN, SYSTEM
from tests.worlds.cli.fake_api import served
from tests.worlds.cli.fixtures import cell
from tests.worlds.cli.real_api import Person, RealApi

__all__ = ["cell"]


@pytest.fixture
def admin(cell, tmp_path):
    directory, api = cell.root / "replicas" / "r1", RealApi()
    api.world.join("n1")
    for name, vcpus in (("web", 1), ("large", 2)):
        spec = SpecParts(vcpus=vcpus, memory_mib=256, boot=BootPatch(kernel="tiny-kernel"))
        template = Template(id="", name=name, created_at=BORN, labels={}, spec=spec)
        api.world.apply(CreateTemplate(template=template, by=SYSTEM))
    with served(api, directory / "controlplane.crt", directory / "controlplane.key"):
        person = Person(api, cell, tmp_path / "admin")
        person.environ["NOVACRON_TOKEN"] = api.world.token
        yield person
    api.loop.close()


def test_group_is_created_updated_shown_and_deleted(admin):
    admin.does("vm-group create web --template web --spread rack --replace-after 5m")
    assert "fails for 5m is replaced, and its disks are deleted" in admin.stderr
    assert "warning: no node has the label 'rack'" in admin.stderr
    world = admin.api.world
    group_id = world.state.id_by_name(VmGroup, "web", "default")
    around = Surroundings(now=BORN, epoch=1, ages=lambda _: 0)
    add = Step(Action.ADD, version=1)
    world.apply(TakeStep(group_id=group_id, step=add, around=around, name="web-1"))

    assert admin.does("vm-group set web --template large --dry-run") == (
        "would replace one at a time, new member first, and delete their disks: web-1\n"
    )
    assert "will add: 1" in admin.does("vm-group set web --min 2 --max 10 --warm-up 8m")
    assert re.search("Warm-up: +8m", admin.does("vm-group show web"))
    assert re.search(r"web +scaling +0 of 2 +2 to 10, CPU 60 % +web", admin.does("vm-group ls"))
    assert "web-1: starting, version 1; first to be deleted" in admin.does("vm-group show web")
    assert re.search(r"Next: +first to be deleted .* \(group web\)", admin.does("vm show web-1"))
    assert "deleted with their disks: web-1" in admin.fails(2, "vm-group rm web")
    assert admin.does("vm-group rm web --yes") == "web is being deleted\n"
    assert admin.does("vm-group release web web-1") == "web-1 is an ordinary VM now\n"
    assert "is in no VM group" in admin.fails(4, "vm-group release web web-1")


def test_errors_name_their_options(admin):
    refusal = admin.fails(
        1, "vm-group create web.x --template web --max 501 --ready ping --settle 2h"
    )
    assert set(re.findall(r"(NAME|--[a-z-]+):", refusal)) == {
        "NAME",
        "--max",
        "--ready",
        "--settle",
    }
