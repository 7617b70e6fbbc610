"""The collection's modules and its inventory against a real replica, as playbooks use them."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from controlplane.services.resources.flavors import FlavorView
from controlplane.services.resources.templates import TemplateView
from shared.model import Power, VmPhase
from tests.integration.replica_api import until
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import World
from tests.worlds.core.container_images import Layout, entry
from tests.worlds.integration.declared import Team

pytestmark = pytest.mark.etcd

REPOSITORY = Path(__file__).parents[3]
SPEC = {"vcpus": 1, "memory_mib": 256, "boot": {"kernel": "tiny-kernel", "initrd": "tiny-initrd"}}
LIMIT_S = 120.0
OBJECT = "novacron.cluster.novacron_object"


class Ansible:
    """Runs modules on this machine; ``world`` is what they talk to."""

    def __init__(self, world: World, directory: Path) -> None:
        self._directory = directory
        (directory / "ansible.cfg").touch()
        place = directory / "ansible_collections" / "novacron"
        place.mkdir(parents=True)
        (place / "cluster").symlink_to(REPOSITORY / "ansible")
        self._environment = os.environ | {
            "ANSIBLE_COLLECTIONS_PATH": str(directory),
            "ANSIBLE_CONFIG": str(directory / "ansible.cfg"),
            "ANSIBLE_HOME": str(directory / "home"),
            "ANSIBLE_LOCALHOST_WARNING": "False",
            "ANSIBLE_INVENTORY_UNPARSED_WARNING": "False",
            "ANSIBLE_NOCOLOR": "True",
            "LC_ALL": "C.UTF-8",
            "NOVACRON_ENDPOINT": world.replica.api_url,
            "NOVACRON_CA": str(world.cell.files.ca_file),
            "NOVACRON_TOKEN": world.cell.token,
            # Ansible imports it itself, and the warning would precede the JSON.
            "PYTHONWARNINGS": "ignore:DSA is deprecated",
        }

    async def run(self, module: str, arguments: dict[str, Any], *options: str) -> dict[str, Any]:
        """Return a module's result, also of one that failed (``failed`` is True then).

        ``said`` is all that was printed, with the differences before the result.
        """
        said = await self._said(
            "ansible",
            *("localhost", "-m", f"novacron.cluster.{module}", "-a", json.dumps(arguments)),
            *("-e", f"ansible_python_interpreter={sys.executable}", *options),
        )
        result: dict[str, Any] = json.loads(said[said.index("=> {") + 3 :])
        return {"said": said, "failed": "FAILED! =>" in said, **result}

    def install_sdk(self) -> None:
        """Give modules the SDK, and a journal that writes to the file ``journal``."""
        packages = self._directory / "packages"
        (packages / "systemd").mkdir(parents=True)
        (packages / "novacron_client").symlink_to(REPOSITORY / "sdk")
        (packages / "systemd" / "__init__.py").touch()
        (packages / "systemd" / "daemon.py").write_text("def booted(): return True")
        (packages / "systemd" / "journal.py").write_text(
            "def sendv(*words, **fields):\n"
            f"    with open({str(self.journal)!r}, 'a') as log: print(words, fields, file=log)\n"
            "send = sendv"
        )
        self._environment["PYTHONPATH"] = str(packages)

    @property
    def journal(self) -> Path:
        return self._directory / "journal"

    async def play(
        self, tasks: list[dict[str, Any]], *options: str
    ) -> tuple[list[dict[str, Any]], str]:
        """Run a playbook of ``novacron_object`` tasks; return their results and all output."""
        results, playbook = self._directory / "results.json", self._directory / "play.yml"
        steps: list[dict[str, Any]] = [
            {
                OBJECT: {option: value for option, value in task.items() if option != "no_log"},
                "no_log": task.get("no_log", False),
                "register": f"result{index}",
                "ignore_errors": True,
            }
            for index, task in enumerate(tasks)
        ]
        content = "{{ [" + ", ".join(step["register"] for step in steps) + "] | to_json }}"
        save = {"content": content, "dest": str(results)}
        steps.append({"copy": save, "check_mode": False, "no_log": True, "diff": False})
        play = {"hosts": "localhost", "gather_facts": False, "tasks": steps}
        playbook.write_text(json.dumps([play], indent=1))
        results.unlink(missing_ok=True)
        interpreter = f"ansible_python_interpreter={sys.executable}"
        said = await self._said("ansible-playbook", str(playbook), "-e", interpreter, *options)
        assert results.exists(), said
        return json.loads(results.read_text()), said

    async def inventory(self, text: str) -> dict[str, Any]:
        file = self._directory / "cell.novacron.yml"
        file.write_text(text)
        said = await self._said("ansible-inventory", "--inventory", str(file), "--list")
        listed: dict[str, Any] = json.loads(said, object_hook=_plain)
        return listed

    async def _said(self, program: str, *words: str) -> str:
        process = await asyncio.create_subprocess_exec(
            str(Path(sys.executable).with_name(program)),
            *words,
            env=self._environment,
            cwd=self._directory,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        async with asyncio.timeout(LIMIT_S):
            said, _ = await process.communicate()
        return said.decode()


def _plain(found: dict[str, Any]) -> Any:
    """Take off what Ansible marks text with that did not come from its own files."""
    return found.get("__ansible_unsafe", found)


@pytest.fixture
async def ansible(world: World, tmp_path: Path) -> AsyncIterator[Ansible]:
    async with world.agent(WitnessNode("n1")), world.agent(WitnessNode("n2")):
        yield Ansible(world, tmp_path)


async def test_a_vm_becomes_what_is_wanted_and_then_nothing_changes(
    world: World, ansible: Ansible
) -> None:
    wanted: dict[str, Any] = {"name": "web", "spec": SPEC, "labels": {"tier": "gold"}}

    planned = await ansible.run("novacron_vm", wanted, "--check", "--diff")
    assert (planned["changed"], planned["vm"]) == (True, None)
    assert planned["plan"]["blocked"] == 0
    assert await world.api.vms() == ()

    made = await ansible.run("novacron_vm", wanted)
    assert made["changed"]
    assert made["vm"]["status"]["phase"] == VmPhase.RUNNING
    again = await ansible.run("novacron_vm", wanted)
    assert not again["changed"]

    other: dict[str, Any] = {**wanted, "labels": {"zone": "a"}, "state": "stopped"}
    other["spec"] = {**SPEC, "ha": {"priority": 7}}
    planned = await ansible.run("novacron_vm", other, "--check", "--diff")
    assert planned["changed"]
    assert '-        "tier": "gold"' in planned["said"]
    assert '+    "power": "stopped"' in planned["said"]
    assert (await world.api.vm("web")).spec.power is Power.RUNNING
    assert (await ansible.run("novacron_vm", other))["changed"]
    vm = await world.api.vm("web")
    assert (vm.labels, vm.spec.ha.priority) == ({"zone": "a"}, 7)
    assert (vm.status.phase, vm.spec.power) == (VmPhase.STOPPED, Power.STOPPED)
    assert not (await ansible.run("novacron_vm", other))["changed"]

    gone = {"name": "web", "state": "absent"}
    assert (await ansible.run("novacron_vm", gone, "--check"))["changed"]
    assert (await ansible.run("novacron_vm", gone))["changed"]
    assert not (await ansible.run("novacron_vm", gone))["changed"]
    assert await world.api.vms() == ()


@pytest.mark.long
@pytest.mark.parametrize("module", ["novacron_vm", "novacron_object"])
async def test_running_vm_grows_and_is_disconnected(
    world: World, ansible: Ansible, module: str
) -> None:
    async def run(**changes: Any) -> dict[str, Any]:
        spec = SPEC | {"max_vcpus": 2, "nics": [{"network": "lan"}]} | changes
        options = (
            {"spec": spec} if module == "novacron_vm" else {"kind": "vm", "fields": {"spec": spec}}
        )
        return await ansible.run(module, {"name": "web", **options})

    ansible.install_sdk()
    await run()

    changed = await run(vcpus=2, cpu_limit=1.5, nics=[{"network": "lan", "link": "down"}])

    vm = await world.api.vm("web")
    assert changed["changed"], changed["said"]
    assert (vm.spec.vcpus, vm.spec.cpu_limit, vm.spec.nics[0].link) == (2, 1.5, "down")
    assert (vm.live_change, vm.status.generation) == (None, 1)
    again = await run(vcpus=2)
    assert (again["changed"], again["failed"]) == (False, False)


async def test_a_vm_is_made_of_a_template_with_a_flavor(world: World, ansible: Ansible) -> None:
    await world.api.post(FlavorView, "/flavors", {"name": "small", "vcpus": 1, "memory_mib": 256})
    await world.api.post(
        TemplateView, "/templates", {"name": "web", "spec": {"boot": SPEC["boot"]}}
    )
    wanted = {"name": "web", "template": "web", "flavor": "small"}

    made = await ansible.run("novacron_vm", wanted)
    assert (made["vm"]["spec"]["memory_mib"], made["vm"]["flavor"]) == (256, "small")
    assert not (await ansible.run("novacron_vm", wanted))["changed"]
    other = await ansible.run("novacron_vm", wanted | {"flavor": "large"})
    assert "a different flavor, which cannot change" in other["msg"]


@pytest.mark.long
async def test_a_vm_gets_the_size_of_its_task_at_its_next_start(
    world: World, ansible: Ansible
) -> None:
    await world.api.post(FlavorView, "/flavors", {"name": "large", "vcpus": 2, "memory_mib": 512})
    await world.api.done(await world.api.create("web"))
    task = {"name": "web", "next_start": True}
    for size, memory_mib in (({"flavor": "large"}, 512), ({"spec": {"memory_mib": 384}}, 384)):
        changed = await ansible.run("novacron_vm", task | size)
        assert changed["vm"]["next_size"]["memory_mib"] == memory_mib
        assert not (await ansible.run("novacron_vm", task | size))["changed"]

    both = task | {"flavor": "large", "spec": {"memory_mib": 384}}
    await ansible.run("novacron_vm", both | {"state": "stopped", "shutdown_s": 0})
    started = (await ansible.run("novacron_vm", both))["vm"]
    assert (started["spec"]["memory_mib"], started["next_size"]) == (384, None)
    assert not (await ansible.run("novacron_vm", both))["changed"]


@pytest.mark.long
@pytest.mark.parametrize("module", ["novacron_vm", "novacron_object"])
async def test_container_vm_settles_and_is_updated_without_showing_its_variables(
    world: World, ansible: Ansible, tmp_path: Path, module: str
) -> None:
    ansible.install_sdk()
    login = {"NOVACRON_ENDPOINT": world.replica.api_url, "NOVACRON_TOKEN": world.cell.token}
    team = Team(login | {"NOVACRON_CA": str(world.cell.files.ca_file)}, tmp_path)
    archive = tmp_path / "image.tar"
    archive.write_bytes(Layout([entry("serve")], Cmd=["/serve"]).archive())
    for image, variable in (("web-1", "A"), ("web-2", "B")):
        await asyncio.to_thread(team.run, "image", "upload", image, archive)
        spec: dict[str, Any] = {"vcpus": 1, "memory_mib": 128, "power": "stopped"}
        spec["disks"] = [{"name": "root", "source": {"image": image}}]
        spec["container"] = {"env": {variable: "hush"}}
        options = {"spec": spec, "state": "present"}
        if module == "novacron_object":
            options = {"kind": "vm", "fields": {"spec": spec}}

        changed = await ansible.run(module, {"name": "shop", **options}, "--diff")
        again = await ansible.run(module, {"name": "shop", **options})

        assert (changed["changed"], again["changed"], again["failed"]) == (True, False, False)
        assert "hush" not in changed["said"] + ansible.journal.read_text()
    assert (await world.api.vm("shop")).next_image == "web-2"


async def test_invalid_vm_task_fails_with_the_reason_and_changes_nothing(
    world: World, ansible: Ansible
) -> None:
    await world.api.done(await world.api.create("web"))
    before = await world.api.vm("web")

    larger = await ansible.run("novacron_vm", {"name": "web", "spec": {"vcpus": 64}})
    assert larger["failed"]
    assert "a different vcpus, which cannot change" in larger["msg"]
    bad = await ansible.run("novacron_vm", {"name": "db", "spec": {**SPEC, "vcpus": 0, "typo": 1}})
    assert "/spec/vcpus" in bad["msg"]
    assert "/spec/typo" in bad["msg"]
    nothing = await ansible.run("novacron_vm", {"name": "db"})
    assert "set spec or template" in nothing["msg"]
    stranger = await ansible.run("novacron_vm", {"name": "db", "spec": SPEC, "token": "nck_a_b"})
    assert "not valid" in stranger["msg"]
    assert [vm.name for vm in await world.api.vms()] == ["web"]
    assert await world.api.vm("web") == before


async def test_a_node_is_drained_and_taken_back(world: World, ansible: Ansible) -> None:
    await world.api.done(await world.api.create("web"))
    name = (await world.api.node((await world.api.vm("web")).status.node or "")).name
    next(each for each in world.nodes if each.name == name).add_foreign("billing", "uuid-1")
    # Simulated nodes of this world send each other no guests.
    drained = {"name": name, "state": "drained", "reason": "new memory", "skip": ["web"]}

    planned = await ansible.run("novacron_node", drained, "--check", "--diff")
    assert planned["changed"]
    assert planned["plan"]
    assert '-    "cordoned": false' in planned["said"]
    assert not (await world.api.node(name)).cordoned

    async def is_reported() -> bool:
        return bool((await world.api.node(name)).foreign_domains)

    await until(is_reported, "the domain of others")
    done = await ansible.run("novacron_node", drained)
    assert done["changed"], done["said"]
    assert "runs domains that NovaCron does not manage: billing" in " ".join(done["said"].split())
    node = await world.api.node(name)
    assert (node.cordoned, node.cordon_reason, node.allocated.vms) == (True, "new memory", 1)
    assert not (await ansible.run("novacron_node", drained))["changed"]

    back = {"name": name, "state": "uncordoned"}
    assert (await ansible.run("novacron_node", back))["changed"]
    assert not (await ansible.run("novacron_node", back))["changed"]
    ready = await ansible.run("novacron_node", {"name": name, "state": "ready"})
    assert (ready["changed"], ready["node"]["state"]) == (False, "ready")
    missing = await ansible.run("novacron_node", {"name": "n9"})
    assert "no node 'n9'" in missing["msg"]


async def test_vms_are_an_inventory(world: World, ansible: Ansible) -> None:
    await world.api.done(await world.api.create("web"))
    await world.api.done(await world.api.create("idle", power="stopped"))
    node = (await world.api.node((await world.api.vm("web")).status.node or "")).name

    listed = await ansible.inventory(
        "plugin: novacron.cluster.vms\nkeyed_groups: [{key: novacron_node, prefix: node}]\n"
    )

    assert list(listed["_meta"]["hostvars"]) == ["web"]
    assert listed["_meta"]["hostvars"]["web"]["novacron_phase"] == VmPhase.RUNNING
    assert listed[f"node_{node}"]["hosts"] == ["web"]
    everything = await ansible.inventory("plugin: novacron.cluster.vms\nphases: []\n")
    assert sorted(everything["_meta"]["hostvars"]) == ["idle", "web"]


async def test_a_task_names_a_tenant(world: World, ansible: Ansible) -> None:
    wanted: dict[str, Any] = {"name": "web", "spec": SPEC, "state": "present"}

    for state in ("present", "absent"):
        other = {**wanted, "state": state, "tenant": "none"}
        refused = await ansible.run("novacron_vm", other)
        assert refused["failed"]
        assert "there is no tenant 'none'" in refused["msg"]
    assert await world.api.vms() == ()
    assert (await ansible.run("novacron_vm", {**wanted, "tenant": "default"}))["changed"]
    # Without one it is the same.
    assert not (await ansible.run("novacron_vm", wanted))["changed"]
    listed = await ansible.inventory("plugin: novacron.cluster.vms\ntenant: default\nphases: []\n")
    assert list(listed["_meta"]["hostvars"]) == ["web"]


def declared(kind: str, name: str, **fields: Any) -> dict[str, Any]:
    return {"kind": kind, "name": name, "fields": fields}


def outcomes(results: list[dict[str, Any]]) -> list[bool | str]:
    """Return for each task whether it changed something, or the message of its failure."""
    return [result["msg"] if result["failed"] else result["changed"] for result in results]


async def test_objects_are_created_once_and_secrets_are_not_logged(
    world: World, ansible: Ansible
) -> None:
    ansible.install_sdk()
    user_data = "#cloud-config\npassword: swordfish-1\n"
    tasks = [
        declared("flavor", "small", vcpus="1", memory_mib=256, description=12),
        declared("user", "ada", password="swordfish-2 is long", description="on call"),
        declared("vm", "web", spec=SPEC, cloud_init={"user_data": user_data}, protected=True),
    ]

    planned, plan = await ansible.play(tasks, "--check", "--diff", "-vvv")
    assert (outcomes(planned), await world.api.vms()) == ([True] * 3, ())
    assert '+    "description": "on call"' in plan
    made, log = await ansible.play(tasks, "--diff", "-vvv")
    assert outcomes(made) == [True] * 3
    vm = await world.api.vm("web")
    assert (vm.id, vm.protected, vm.status.phase) == (made[2]["object"]["id"], True, "Running")
    for options in ((), ("--check",)):
        assert outcomes((await ansible.play(tasks, *options))[0]) == [False] * 3
    assert "kind=user" in ansible.journal.read_text()
    assert "swordfish" not in plan + log + ansible.journal.read_text()


@pytest.mark.long
async def test_object_is_stopped_replaced_or_deleted_only_if_allowed(
    world: World, ansible: Ansible
) -> None:
    ansible.install_sdk()
    flavor, vm = declared("flavor", "small", vcpus=1, memory_mib=256), declared("vm", "web")
    await ansible.play([flavor, declared("vm", "web", spec=SPEC, protected=True)])
    before = await world.api.vm("web")
    larger = declared("flavor", "small", vcpus=2, memory_mib=256)
    resized = declared("vm", "web", spec={"memory_mib": 512})
    other_disks = declared("vm", "web", spec={"disks": [{"name": "new", "size_gib": 1}]})
    refused = {
        "set allow_replace": larger,
        "set allow_stop": resized,
        "never replaced": other_disks | {"allow_replace": True, "allow_stop": True},
        "is protected": vm | {"state": "absent"},
    }
    for options in (("--check",), ()):
        results, _ = await ansible.play(list(refused.values()), *options)
        for reason, result in zip(refused, results, strict=True):
            assert (reason in result["msg"], result["changed"]) == (True, False), result
    assert (await world.api.vm("web")).spec == before.spec

    allowed = [larger | {"allow_replace": True}, resized | {"allow_stop": True}]
    results, said = await ansible.play(allowed * 2, "--diff")
    assert outcomes(results) == [True, True, False, False]
    assert '-    "/spec/memory_mib": 256\n+    "/spec/memory_mib": 512' in said
    after = await world.api.vm("web")
    assert (after.id, after.spec.memory_mib, after.status.phase) == (before.id, 512, "Running")

    gone = vm | {"state": "absent"}
    results, _ = await ansible.play([declared("vm", "web", protected=False), gone, gone])
    assert (outcomes(results), await world.api.vms()) == ([True, True, False], ())


@pytest.mark.long
async def test_generated_secret_needs_no_log_and_plan_only_key_checks(ansible: Ansible) -> None:
    ansible.install_sdk()
    account = declared("service-account", "ci", roles=[{"role": "operator"}])
    key = declared("api-key", "plans", service_account="ci", plan_only=True)
    (_, refused, made, again), said = await ansible.play(
        [account, key, key | {"no_log": True}, key], "--diff", "-vvv"
    )
    assert "set no_log" in refused["msg"]
    assert outcomes([made, again]) == [True, False]
    token = made["secrets"]["token"]
    assert token not in said + ansible.journal.read_text()

    vm = declared("vm", "web", spec=SPEC) | {"token": token}
    assert outcomes((await ansible.play([vm], "--check"))[0]) == [True]
    (denied,), _ = await ansible.play([vm])
    assert (denied["problem"]["status"], denied["changed"]) == (403, False)


@pytest.mark.long
async def test_bad_object_is_refused_with_the_cause_and_without_its_values(
    ansible: Ansible,
) -> None:
    user = declared("user", "ada", password="swordfish")
    (missing,), first = await ansible.play([user], "-vvv")
    assert "required Python library (novacron-client)" in missing["msg"]
    ansible.install_sdk()
    image = declared("image", "new", source={"url": "https://a:swordfish@i.invalid/x?swordfish"})
    bad = {
        "did you mean security-group?": declared("security_group", "web"),
        "/pasword: is unknown; did you mean password?": declared("user", "a", pasword="swordfish"),
        "there is no tenant 'wbe'": declared("vm", "web") | {"state": "absent", "tenant": "wbe"},
        "cannot read the CA certificate": user | {"ca": "/missing"},
        "differ from fields.name": user | {"fields": {"name": "eve"}},
        "fields must be a dictionary": user | {"fields": ["swordfish"]},
        "Unsupported parameters": user | {"allow_all": True},
    }
    (*results, planned), said = await ansible.play(
        [*bad.values(), image], "--check", "--diff", "-vvv"
    )
    for reason, result in zip(bad, results, strict=True):
        assert reason in result["msg"]
    assert planned["diff"]["after"]["source"] == {"url": "https://i.invalid/x"}
    assert "swordfish" not in first + said + ansible.journal.read_text()
