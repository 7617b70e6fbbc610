"""A lab with a vault and the cloud ``rented``, whose guest ``web`` boots from its disk."""

from __future__ import annotations

import base64
import contextlib
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from msgspec import Struct

from controlplane.cli.core.client import path_of
from tests.contract.agent_guest import download_agent_guest
from tests.lab.cluster import Lab, LabPlan
from tests.lab.faults.fault_injection import qemu_pid
from tests.lab.guests.boot_disk import download_syslinux
from tests.lab.guests.debian_guest import BOOT_LIMIT_S
from tests.lab.guests.obeying_guest import ObeyingGuest
from tests.lab.layout import GUEST_BRIDGE
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron
from tests.lab.scenarios.backup_cell import TARGET, BackupCell
from tests.worlds.contract.clouds.moto_site import MotoSite, moto_site
from tests.worlds.contract.clouds.proxy import Response

CLOUD, WEB, HOME = "rented", "web", "home"
PLACE = ("--cloud", CLOUD, "--flavor", "small", "--nic", "office")
_PROMPT = base64.b64encode(b"\nweb login: ").decode()
_SERIAL_LOG = f"<GetConsoleOutputResponse><output>{_PROMPT}</output></GetConsoleOutputResponse>"


class AccountFile(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An empty account. ``type`` is an instance type, and ``network`` as in ``cloud set --map``."""

    url: str
    key_file: str
    hosts: tuple[str, ...]
    type: str
    network: str
    region: str = ""
    endpoint: str = ""


class CloudCell(BackupCell):
    def __init__(self, lab: Lab, account: AccountFile) -> None:
        super().__init__(lab)
        self.account, self.novacron = account, Novacron(lab.state())
        place = [f"--{name}={getattr(account, name)}" for name in ("region", "endpoint")]
        given = [option for option in place if not option.endswith("=")]
        self.novacron("cloud", "create", CLOUD, account.url, "--key-file", account.key_file, *given)
        self.novacron("network", "create", "office", "--bridge", GUEST_BRIDGE)
        self.novacron("flavor", "create", "small", "--vcpus", "1", "--memory", "512MiB")
        maps = (f"--map=flavor:small={account.type}", f"--map=network:office={account.network}")
        self.novacron("cloud", "set", CLOUD, *maps, "--limit=default=1000")
        self.novacron(
            *("price-list", "create", CLOUD, "--cloud", CLOUD, "--currency", "EUR"),
            *("--from", f"{datetime.now(UTC):%Y-%m}", "--flavor-hour", f"{account.type}=0.02"),
            *("--disk-gib-month", "gp3=0.1", "--address-month", "4"),
        )
        self.novacron("import", "source", "create", CLOUD, f"cloud://{CLOUD}", "--target", TARGET)

    def create_from(self, image: Path, memory_mib: int, size_gib: int = 1) -> ObeyingGuest:
        self.novacron("image", "upload", WEB, str(image))
        size = ("--vcpus", "1", "--memory", f"{memory_mib}MiB", "--disk", f"root={size_gib}")
        self.novacron("vm", "create", WEB, "--image", WEB, *size, "--nic", "office")
        return self.booted(WEB)

    def booted(self, name: str) -> ObeyingGuest:
        self.wait_running(name)
        guest = self.guest(name)
        guest.wait_for_agent(BOOT_LIMIT_S)
        return guest

    def move_out(self) -> str:
        return self.novacron("vm", "migrate", WEB, *PLACE, "--yes")

    def copy_home(self, instance_id: str) -> None:
        network = f"{self.account.network.partition('/')[0]}=office"
        options = ("--name", HOME, "--network", network, "--flavor", "small")
        self.novacron("import", "copy", CLOUD, instance_id, *options)

    def resources(self) -> list[dict[str, str]]:
        """Return all that the account has, except for what providers offer to everybody."""
        return self.api.client.get(path_of("clouds", CLOUD, "resources")).decode(dict)["items"]

    def resource_ids(self) -> set[str]:
        return {item["id"] for item in self.resources() if item["kind"] != "address"}

    def wait_until_account_has_only(self, ids: set[str]) -> None:
        def is_clean() -> bool:
            threading.Event().wait(2)
            return self.resource_ids() <= ids

        wait_until(is_clean, "the account to be cleaned up", limit_s=900)


class Witness:
    """Notes each moment at which a QEMU of the lab's VMs and an instance at moto both run."""

    def __init__(self, cell: CloudCell, site: MotoSite) -> None:
        self._cell, self._site = cell, site
        self.both: list[str] = []
        self._ended = threading.Event()

    def instances(self) -> list[str]:
        running = [{"Name": "instance-state-name", "Values": ["pending", "running"]}]
        groups = self._site.ec2.describe_instances(Filters=running)["Reservations"]
        return [instance["InstanceId"] for group in groups for instance in group["Instances"]]

    def qemus(self) -> set[str]:
        (node,), found = self._cell.lab.nodes, set()
        for file in Path(node.directory, "run/libvirt/qemu").glob("vm-*.pid"):
            with contextlib.suppress(OSError):
                if Path("/proc", str(qemu_pid(node, file.stem))).exists():
                    found.add(file.stem)
        return found

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        thread = threading.Thread(target=self._watch, daemon=True)
        thread.start()
        try:
            yield
        finally:
            self._ended.set()
            thread.join()

    def _watch(self) -> None:
        while not self._ended.wait(0.3):
            # A QEMU counts if it ran before and after the provider's answer.
            before = self.qemus()
            if before and (instances := self.instances()) and (both := before & self.qemus()):
                self.both.append(f"{sorted(both)} and {instances}")


@contextlib.contextmanager
def cloud_cell(account: AccountFile) -> Iterator[CloudCell]:
    plan = LabPlan(nodes=1, vault=True, guest_agent=True, cloud_hosts=account.hosts)
    with Lab(plan) as lab:
        cell = CloudCell(lab, account)
        with contextlib.closing(cell.api):
            yield cell


@contextlib.contextmanager
def moto_cell(directory: Path) -> Iterator[tuple[CloudCell, MotoSite, Witness]]:
    download_syslinux()
    download_agent_guest()
    with moto_site() as site:
        site.proxy.answers["GetConsoleOutput"] = Response(200, _SERIAL_LOG.encode())
        (directory / "key").write_text(site.account.key)
        account = AccountFile(
            url=site.account.url,
            endpoint=site.account.endpoint,
            key_file=str(directory / "key"),
            hosts=(site.proxy.host,),
            type=site.offer.type,
            network=site.offer.nic.network,
        )
        with cloud_cell(account) as cell, (witness := Witness(cell, site)).watching():
            yield cell, site, witness
