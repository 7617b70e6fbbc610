"""Explains each field of a declared object, by the sentences that name it in its type's text."""

from __future__ import annotations

import re
from collections.abc import Container, Sequence
from typing import Any

Shape = dict[str, Any]

# For fields that no sentence explains alone. A key is the end of ``KIND.PATH``.
_TABLE = """
name: The name.
description: Free text for people.
protected: Refuses its deletion and replacement.
disabled: A disabled account cannot log in or use its keys.
vm.labels: Labels by which schedules, backup plans and others select the VM.
template.labels: The labels that its VMs get.
template.flavor: The size of its VMs, unless they set one.
template.os: Fills in the firmware, devices and first disk that this system needs.
quota.vcpus: The tenant's limit; none by default.
quota.memory_mib: The tenant's limit; none by default.
vcpus: The number of virtual CPUs.
memory_mib: The memory in MiB.
vm.template: The template that supplies what `spec` leaves out.
spec: The virtual hardware, and how the cluster runs the VM.
spec.boot: How the guest boots.
spec.ha: What happens when the guest or its node fails.
spec.container: The settings of a container image on the first disk.
nics.unfiltered: Without `groups`, a NIC in an overlay network gets the group `default` unless set.
disks.volume: Not for use here: set the `vm` of the volume instead.
cdroms.pinned: The image's id, which the cluster sets.
container.env: The program's environment variables.
container.entrypoint: The program to run instead of the image's; it also drops its arguments.
network.vlan: The VLAN ID on the bridge or uplink.
network.gateway: The default gateway of guests, or of routers in an outside network.
network.dns: The DNS servers of guests.
network.mtu: For an overlay network; by default the largest that fits through all tunnels.
network.router: The router of an overlay network.
schedule.start: The time of day at which the VMs start.
schedule.shutdown: The time of day at which the VMs shut down.
schedule.every_s: The seconds between two snapshots.
schedule.keep: How many snapshots of each VM are kept.
schedule.peak_from: The time of day at which the peak begins.
schedule.peak_to: The time of day at which the peak ends.
schedule.except_dates: The dates on which it does not run.
schedule.snapshot: Takes snapshots of the VMs, instead of shutting them down.
vm-group.image: The image of the members; by default the template's.
vm-group.times: How long the group waits for its members.
vm-group.ready: The check by which a member counts as ready.
vm-group.spread: The node label by whose values the members are spread.
vm-group.old_first: An update removes an old member before it adds a new one.
import-source.url: The machine from which VMs are imported.
import-source.target: The backup target that stores the copies; by default the only one.
import-source.password: The password of the URL's user, for vSphere.
import-source.networks: The cluster's network for each network of the source.
import-source.pool: The storage pool for imported disks.
identity-provider.ca: A CA certificate in PEM that is trusted instead of the system's.
identity-provider.keys: A JSON Web Key Set, for an issuer that replicas cannot reach.
identity-provider.groups_claim: The claim with the groups; it may be a path.
identity-provider.base: Where the people of a directory are.
identity-provider.person: A person's DN, with `{}` for the name.
load-balancer.check_s: The seconds between two health checks of a backend.
spec.power: Whether the guest is to run.
spec.disks: The VM's own disks; it boots from the first. Volumes attach themselves.
spec.nics: The NICs, in the guest's order.
disks.name: The name of the disk within its VM.
size_gib: The size in GiB.
disks.pool: The storage pool.
volume.pool: The storage pool.
source.image: The image that the disk begins with.
limits.iops: Reads and writes per second; 0 for no limit.
limits.mib_per_s: MiB read and written per second; 0 for no limit.
nics.network: The network that it connects to.
boot.cmdline: The command line of `kernel`.
placement.affinity: Keeps the VM near the others of a group.
placement.anti_affinity: Keeps the VM apart from the others of a group.
group: The name that the VMs of this rule share.
node_rules.label: The node's label that is tested.
node_rules.operator: How the label is compared with `values`.
node_rules.values: What the label is compared with.
tolerations.key: The key of the taint.
migration.policy: What a migration may do to the guest.
guest.hostname: The guest's hostname; by default the VM's name.
guest.ssh_keys: The names of the SSH keys of its first user.
guest.watchdog: What a watchdog device does when it expires; no device by default.
cdroms.image: The image in the drive.
devices.name: The device's name in the agents' configuration.
hardware.disk_bus: The controller of its disks.
hardware.nic_model: The model of its NICs.
container.args: The program's arguments; by default the image's.
container.workdir: The program's working directory; by default the image's.
container.stop_signal: The signal that ends the program; by default the image's.
container.mounts: Where the program sees the VM's other disks and volumes.
mounts.disk: The name of a disk or volume of the VM.
mounts.path: The directory at which it is mounted.
cloud_init.user_data: The user data for cloud-init.
cloud_init.vendor_data: The vendor data for cloud-init.
source.url: The URL of a file, or of an image in a registry.
source.sha256: The checksum that the file must have.
login.provider: The identity provider.
ceph.pool: The pool's name in Ceph.
silence.comment: Why the alerts are silenced.
alert-route.mail: The email addresses that get the alerts.
alert-route.webhook: The URL that gets the alerts.
webhook.url: The URL that gets the events.
event-sink.user: The user at the NATS server.
event-sink.password: The password at the NATS server.
backup-target.vault: The vault that writes to the target.
backup-target.url: A directory on the vault, or the `ssh://` URL of a host with borg.
backup-plan.targets: The backup targets that get the backups.
backup-plan.paused: A paused plan starts no backups.
keep.last: How many of the latest backups are kept.
keep.daily: How many daily backups are kept.
keep.weekly: How many weekly backups are kept.
keep.monthly: How many monthly backups are kept.
price-list.currency: The currency of all prices.
vcpu_hour: The price of a vCPU for an hour.
memory_gib_hour: The price of a GiB of memory for an hour.
flavor_hour: The price of an hour, by flavor; it replaces those of vCPUs and memory.
device_hour: The price of an hour, by device.
disk_gib_month: The price of a GiB of disk for a month, by pool.
snapshot_gib_month: The price of a GiB of snapshots for a month, by pool.
address_month: The price of an address for a month.
label_hour: A surcharge for an hour, by label, such as `os=windows`.
label_month: A surcharge for a month, by label, such as `os=windows`.
client_secret: The secret of the OpenID Connect client.
identity-provider.scopes: The scopes that a login asks for, besides `openid`.
floating-ip.vm: The VM that the address leads to.
load-balancer.floating_ip: The floating IP that it listens on.
load-balancer.protocol: The protocol of its port.
vm-group.template: The template of the members.
vm-group.count: The number of members; autoscaling overrides it.
scaling.max: The largest number of members.
"""
MEANINGS = dict(line.split(": ", 1) for line in _TABLE.strip().splitlines())


def add_meanings(
    path: str, shape: Shape, others: Sequence[Shape], skipped: Container[str] = ()
) -> None:
    """Give the fields of an object their ``meaning``; ``others`` are other types of that object."""
    for name, field in shape.get("fields", {}).items():
        if name in skipped:
            continue
        parts = f"{path}.{name}".split(".")
        endings = (".".join(parts[start:]) for start in range(len(parts)))
        twins = [other["fields"][name] for other in others if name in other.get("fields", ())]
        sentences = (text for parent in (shape, *reversed(others)) for text in _sentences(parent))
        naming = [text for text in sentences if f"`{name}`" in text]
        own = [_own_text(same.get("item", same)) for same in (field, *reversed(twins))]
        texts = (
            *map(MEANINGS.get, endings),
            *(text.partition(": ")[2] for text in naming if text.startswith(f"`{name}`: ")),
            *(own if "fields" in field else ()),
            *naming,
            *own,
            "The tenant's limit; none by default." if parts[-2] == "quota" else "",
        )
        if meaning := next(filter(None, texts), ""):
            field["meaning"] = meaning[0].upper() + meaning[1:]
        inner = [twin.get("item", twin) for twin in twins]
        add_meanings(".".join(parts), field.get("item", field), inner)


def _sentences(shape: Shape) -> list[str]:
    return re.split(r"(?<=\.) (?=[A-Z`])", shape.get("description", ""))


def _own_text(shape: Shape) -> str:
    """Return the first sentence about a type, unless it is only about one of its fields."""
    first = _sentences(shape)[0]
    return first if first[:1].isupper() else ""
