"""Compares and changes VMs, whose disks, NICs, CDs and power change by actions.

A VM that is shut down for a change carries RESTART_LABEL until it runs again. So if the caller dies
in between, the next comparison finds that the VM is to be started.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Any, ClassVar

from msgspec.structs import replace

from ..errors import ApiError
from .containers import CONTAINER, ENV, with_declared_image, with_next_image, with_server_values
from .differences import Difference, Effect, differences
from .hot_plug import MAXIMUM_OF, after_stop, can_grow, can_plug
from .inventory import Inventory, path_of
from .kind import IN_PLACE, Kind, Request
from .shapes import ApiKind, FieldPath, Fields, Shape, value_at, without
from .validation import parse_time

RESTART_LABEL = "novacron.restart"
POWER: FieldPath = ("spec", "power")
# A database may need minutes to shut down; after this time the VM is powered off.
SHUTDOWN_DEADLINE_S = 300
# Declared volumes are attached once their VM runs: enough for its 16 disks, besides the first.
HOT_PLUG_PORTS = 15
_SIZES = ("vcpus", "memory_mib")
_NEEDS_STOP = frozenset({*_SIZES, "sockets", "hardware", "boot"})
_BY_ACTION = ("disks", "nics", "cdroms", "power")
_NIC_IDENTITY = ("network", "mac", "address", "slot")
_NIC_SETTINGS = ("link", "mbit_per_s", "virtual_ips")
_NEXT_START = "applies at the next start"
_STOPS = "A change stops the VM."
_STOP_REASON = "changes only while the VM is stopped"


class Vm(Kind):
    holds_data = True
    more_secrets = ("cloud_init",)
    secret_paths = (ENV,)
    change_notes: ClassVar = {
        "flavor": "Another size stops the VM.",
        "spec.power": "Any value but `running` stops the VM.",
        "spec.container": "Applies at the next start, but replaces a VM that has no container.",
        "spec.hardware.tpm": "Adding it stops the VM. Removing it replaces the VM.",
        "spec.disks": "Another set of disks, or another source, replaces the VM.",
        "spec.disks.size_gib": "Grows in place. A smaller size replaces the VM.",
        "spec.disks.source.image": (
            "A change replaces the VM; a container image changes at the next start."
        ),
        "spec.nics": "NICs are appended and removed in place. Reordering stops the VM.",
        "spec.nics.slot": _STOPS,
        "spec.nics.virtual_ips": IN_PLACE,
        "spec.nics.link": "Changes in place. If it is omitted, a link that is down stays down.",
        **{
            f"spec.{size}": f"Grows in place up to `{maximum}`. Any other change stops the VM."
            for size, maximum in MAXIMUM_OF.items()
        },
        **{f"spec.{name}": "Applies at the next start." for name in MAXIMUM_OF.values()},
        "spec.cdroms": "Changes in place. One more drive stops the VM.",
        **dict.fromkeys(("spec.disks.pool", "spec.disks.limits"), IN_PLACE),
        **dict.fromkeys(
            ("spec.nics.groups", "spec.nics.unfiltered", "spec.nics.mbit_per_s"), IN_PLACE
        ),
    }

    def __init__(self, api: ApiKind) -> None:
        super().__init__(api)
        self.shape = replace(self.shape, fields=without(self.shape.fields, "cloud", "link"))

    def is_declarable(self, view: Fields) -> bool:
        return not (view.get("vm_group") or view.get("cloud"))

    def obstacle(self, view: Fields) -> str:
        if cloud := view.get("cloud"):
            return (
                f"is at the cloud {cloud['name']}, where VMs cannot be declared: use another name, "
                "or manage it with novacron vm"
            )
        if moved := view.get("moved"):
            return (
                f"is the held original of a move to the cloud {moved['cloud']}: free it with "
                "novacron vm migrate --back, or delete it with novacron vm rm"
            )
        if view.get("vm_group"):
            return f"is a member of the VM group {view['vm_group']}: declare the group instead"
        if (view.get("peer_migration") or {}).get("stage") == "standby":
            return "is a recovery plan's standby VM: declare it after its failover"
        return super().obstacle({"deleting": view["status"]["phase"] == "Deleting"})

    def describe(self, inventory: Inventory, view: Fields) -> Fields:
        fields = super().describe(inventory, view)
        spec = fields["spec"]
        spec["disks"] = [disk for disk in spec["disks"] if not disk.get("volume")]
        spec["cdroms"] = [without(drive, "pinned") for drive in spec["cdroms"]]
        return fields

    def without_enforced(self, described: Fields) -> Fields:
        spec = described["spec"]
        nics = [without(nic, "link") if nic.get("link") == "up" else nic for nic in spec["nics"]]
        return described | {"spec": spec | {"nics": nics}}

    def with_defaults(self, inventory: Inventory, body: Fields) -> Fields:
        spec = body.get("spec") or {}
        try:
            template = inventory.get("template", body["template"]) if body.get("template") else None
        except ApiError:
            return body  # A key that may not read the template leaves the choice to it.
        if "hot_plug_ports" in spec or value_at(template, ("spec", "hot_plug_ports")) is not None:
            return body
        return body | {"spec": spec | {"hot_plug_ports": HOT_PLUG_PORTS}}

    def change_note(self, path: FieldPath) -> str:
        note = super().change_note(path)
        return _STOPS if note == IN_PLACE and _NEEDS_STOP.intersection(path[1:2]) else note

    def uncompared(self, inventory: Inventory, fields: Fields, view: Fields) -> list[str]:
        names = super().uncompared(inventory, fields, view)
        is_relative = "for_s" in (fields.get("expiry") or ())
        return [*names, "expiry"] if is_relative and "expiry" not in names else names

    def _live(self, inventory: Inventory, view: Fields) -> Fields:
        live = dict(with_next_image(view))
        live["spec"] = live["spec"] | {"nics": [nic for nic, _ in _staying_nics(view)]}
        if RESTART_LABEL in view["labels"]:
            live["labels"] = without(view["labels"], RESTART_LABEL)
        if view.get("next_size") and _is_stopped(view):
            size = view["next_size"]
            live["spec"] = live["spec"] | {name: size[name] for name in _SIZES}
            live["flavor"] = size["flavor"]
        # An expiry ends in a deletion, so none is added: a restore or a person has cancelled it.
        return live if view.get("expiry") else without(live, "expiry")

    def _compare(
        self, inventory: Inventory, fields: Fields, live: Fields, view: Fields
    ) -> Iterator[Difference]:
        spec = fields.get("spec") or {}
        plain = without(fields, "flavor") | {"spec": without(spec, *_BY_ACTION)}
        if fields.get("labels") not in (None, live["labels"]):
            plain["labels"] = _with_template_labels(inventory, fields, live["labels"])
        if value_at(live, CONTAINER):
            plain = with_server_values(inventory, plain, live)
        for difference in super()._compare(inventory, plain, live, view):
            if difference.path == ("spec", "hardware", "tpm") and difference.old:
                reason = "would destroy the TPM's keys: use novacron vm set"
                yield replace(difference, effect=Effect.REPLACE, reason=reason)
            elif difference.path[:2] == CONTAINER or difference.path[-1] in MAXIMUM_OF.values():
                yield replace(difference, reason=_NEXT_START)
            elif difference.effect is Effect.IN_PLACE and _needs_stop(difference):
                yield difference if can_grow(view, difference) else _stopping(difference, view)
            else:
                yield replace(difference, reason=difference.reason or _loss(inventory, difference))
        yield from _compare_flavor(inventory, fields, live, view)
        yield from self._compare_disks(inventory, spec.get("disks"), live["spec"])
        yield from self._compare_nics(inventory, _declared_nics(inventory, fields), view)
        yield from self._compare_cds(inventory, spec.get("cdroms"), view)
        yield from _compare_power(inventory, spec.get("power"), view)

    def _compare_disks(
        self, inventory: Inventory, wanted: list[Fields] | None, spec: Fields
    ) -> Iterator[Difference]:
        """Compare the VM's own disks by name; volumes say themselves where they are attached."""
        if wanted is None:
            return
        disks = {disk["name"]: disk for disk in spec["disks"] if not disk["volume"]}
        names = [disk["name"] for disk in wanted]
        if set(names) != disks.keys():
            reason = "cannot be added or removed: attach a volume, or use novacron vm remove-disk"
            yield Difference(("spec", "disks"), list(disks), names, Effect.REPLACE, reason)
            return
        shape = self._shape_at("spec", "disks", 0)
        for index, disk in enumerate(wanted):
            # The disk of a clone, an import or a restored VM has no source.
            live = {name: value for name, value in disks[disk["name"]].items() if value is not None}
            declared = {name: value for name, value in disk.items() if value is not None}
            is_image = spec.get("container") and disk["name"] == spec["disks"][0]["name"]
            if is_image and "source" in declared:
                # An unknown image is updated too. It comes last, as it may need a larger disk.
                live.setdefault("source", {"image": None})
                declared["source"] = declared.pop("source")
            for found in differences(declared, live, shape, inventory, ("spec", "disks", index)):
                if is_image and found.path[3:] == ("source", "image"):
                    yield replace(found, reason=_NEXT_START)
                elif found.path[3] == "size_gib" and found.new < found.old:
                    yield replace(found, effect=Effect.REPLACE, reason="a disk cannot shrink")
                elif found.path[3] in ("size_gib", "pool", "limits"):
                    yield found
                else:
                    yield replace(found, effect=Effect.REPLACE, reason="cannot change in place")

    def _compare_nics(
        self, inventory: Inventory, wanted: list[Fields] | None, view: Fields
    ) -> Iterator[Difference]:
        if wanted is None:
            return
        nics, shape = _nics_of(view), self._shape_at("spec", "nics", 0)
        retained = self._retained_nics(inventory, wanted, nics)
        if not len(wanted) == len(nics) == len(retained):
            moved = self._moved_nics(inventory, wanted, nics, retained)
            dropped = [nic for nic in nics if nic not in (*retained, *moved.values())]
            # A NIC that only moves is removed just before it is added again.
            leaving = dropped or [nic for index, nic in moved.items() if index == len(retained)]
            removed = [nic["mac"] or nic["network"] for nic in leaving]
            change = NicChange(wanted, removed, wanted[len(retained) :])
            shown = [{"network": nic["network"]} for nic in nics]
            found = Difference(("spec", "nics"), shown, change)
            # A running guest keeps each NIC that is still declared.
            is_live = not moved and can_plug(inventory, view, dropped, change.added)
            yield found if is_live else _stopping(found, view)
        for index, (declared, nic) in enumerate(zip(wanted, retained, strict=False)):
            # An overlay NIC that names no group gets the group "default".
            is_default = nic.get("groups") == ["default"] and not declared.get("unfiltered")
            ignored = (
                (*_NIC_IDENTITY, "groups") if is_default and not declared.get("groups") else ()
            )
            filters = without(declared, *_NIC_IDENTITY, *ignored)
            yield from differences(filters, nic, shape, inventory, ("spec", "nics", index))

    def _retained_nics(
        self, inventory: Inventory, wanted: list[Fields], nics: list[Fields]
    ) -> list[Fields]:
        """Return the NICs that are the first declared ones. New NICs can only be appended."""
        retained: list[Fields] = []
        for nic in nics:
            if len(retained) < len(wanted) and self._is_nic(inventory, wanted, len(retained), nic):
                retained.append(nic)
        return retained

    def _moved_nics(
        self, inventory: Inventory, wanted: list[Fields], nics: list[Fields], retained: list[Fields]
    ) -> dict[int, Fields]:
        """Return the NICs that stay, but behind a new one, by their declared index."""
        moved: dict[int, Fields] = {}
        for index in range(len(retained), len(wanted)):
            free = (nic for nic in nics if nic not in (*retained, *moved.values()))
            if found := next((n for n in free if self._is_nic(inventory, wanted, index, n)), None):
                moved[index] = found
        return moved

    def _is_nic(self, inventory: Inventory, wanted: list[Fields], index: int, nic: Fields) -> bool:
        """Return whether a declared NIC means an existing one; one with its address comes first."""
        shape = self._shape_at("spec", "nics", 0)

        def matches(declared: Fields) -> bool:
            identity = {name: declared[name] for name in _NIC_IDENTITY if declared.get(name)}
            return not any(differences(identity, nic, shape, inventory))

        exact = [other for other in wanted if other.get("mac") or other.get("address")]
        return matches(wanted[index]) and (wanted[index] in exact or not any(map(matches, exact)))

    def with_kept_values(self, inventory: Inventory, fields: Fields, view: Fields) -> Fields:
        """A NIC that is added again only to keep the order keeps its addresses and settings.

        New NICs are down if a removed one is, unless they declare their link.
        """
        wanted, nics = list(_declared_nics(inventory, fields) or ()), _nics_of(view)
        retained = self._retained_nics(inventory, wanted, nics)
        moved = self._moved_nics(inventory, wanted, nics, retained)
        for index, nic in moved.items():
            declared = {name: value for name, value in wanted[index].items() if value is not None}
            kept = without(nic, "groups", "unfiltered") if _chooses_filter(declared) else nic
            wanted[index] = {name: value for name, value in kept.items() if value} | declared
        if any(
            nic.get("link") == "down" for nic in nics if nic not in (*retained, *moved.values())
        ):
            wanted[len(retained) :] = ({"link": "down"} | nic for nic in wanted[len(retained) :])
        is_rebuilt = len(wanted) > len(retained)
        return fields | {"spec": fields["spec"] | {"nics": wanted}} if is_rebuilt else fields

    def _compare_cds(
        self, inventory: Inventory, wanted: list[Fields] | None, view: Fields
    ) -> Iterator[Difference]:
        """Compare the inserted images; empty drives cannot be removed."""
        if wanted is None:
            return
        drives = view["spec"]["cdroms"]
        new, old = ([cd["image"] for cd in cds if cd.get("image")] for cds in (wanted, drives))
        # The drive's own spelling, so that an image declared by id is not ejected.
        inserted = {inventory.name_of("image", image): image for image in old}
        new = [inserted.get(inventory.name_of("image", image), image) for image in new]
        if set(new) != set(old):
            found = Difference(("spec", "cdroms"), old, new)
            yield _stopping(found, view) if len(new) > len(drives) else found

    def _shape_at(self, *path: str | int) -> Shape:
        shape = self.shape.at(*path)
        assert shape is not None, "the create request has this field"
        return shape

    def next_request(self, fields: Fields, view: Fields, pending: Sequence[Difference]) -> Request:
        """Change all that can change now, then stop for the rest, and set the power last."""
        settings = [change for change in pending if change.path != POWER]
        possible = [change for change in settings if change not in after_stop(pending)]
        patched = [change for change in possible if not _is_by_action(change)]
        path = path_of(self.name, view["id"])
        if patched:
            patch = self._vm_patch(fields, view, patched)
            return Request("PATCH", path, with_declared_image(patch, fields, view))
        if possible:
            return self._device_request(fields, view, possible[0])
        power = next((change.new for change in pending if change.path == POWER), None)
        is_marked = RESTART_LABEL in view["labels"]
        if settings and view["spec"]["power"] != "stopped" and not is_marked:
            return Request("PATCH", path, {"labels": {RESTART_LABEL: "pending"}})
        if settings or (power == "stopped" and view["spec"]["power"] == "running"):
            # Another caller must not have removed the label since.
            return replace(self._power_off(view), if_match=view["revision"])
        if power in (None, view["spec"]["power"]):
            return Request("PATCH", path, {"labels": {RESTART_LABEL: None}}, view["revision"])
        actions = {"running": "pause", "paused": "resume", "stopped": "start"}
        return self._action(view, actions[view["spec"]["power"]])

    def dry_run_request(
        self, fields: Fields, view: Fields, pending: Sequence[Difference]
    ) -> Request | None:
        """Test a new size as the next one, which a running VM accepts: before it is stopped."""
        later = after_stop(pending)
        patched = [c for c in pending if c not in later and not _is_by_action(c)]
        # A maximum is tested with the present size and sockets, so it must suit them too.
        keeps_sockets = all(change.path != ("spec", "sockets") for change in later)
        for size, name in MAXIMUM_OF.items():
            maxima = (c for c in later if c.path == ("spec", name) and keeps_sockets)
            patched += (c for c in maxima if c.new is None or c.new >= view["spec"][size])
        body = self._vm_patch(fields, view, patched)
        if sizes := {c.path[-1]: c.new for c in later if c.path[-1] in (*_SIZES, "flavor")}:
            if sockets := value_at(fields, ("spec", "sockets")):
                sizes = sizes if sockets == view["spec"].get("sockets") else {}
            body |= {"next_size": sizes} if sizes else {}
        return Request("PATCH", path_of(self.name, view["id"]), body) if body else None

    def _power_off(self, view: Fields) -> Request:
        if view["spec"]["power"] == "paused":
            return self._action(view, "resume")  # A paused guest cannot shut down.
        if view["status"]["phase"] in ("Pending", "Crashed"):
            return self._action(view, "stop")  # No guest runs.
        return self._action(view, "shutdown", {"deadline_s": SHUTDOWN_DEADLINE_S})

    def _vm_patch(self, fields: Fields, view: Fields, pending: Sequence[Difference]) -> Fields:
        body = self._patch(fields, view, [c for c in pending if c.path != ("flavor",)])
        if "labels" in body and RESTART_LABEL in body["labels"]:
            del body["labels"][RESTART_LABEL]
        if any(change.path == ("flavor",) for change in pending):
            spec = fields.get("spec") or {}
            sizes = {name: spec[name] for name in _SIZES if spec.get(name)}
            body["next_size"] = {"flavor": fields["flavor"], **sizes}
            body["spec"] = without(body.get("spec", {}), *_SIZES)
        return body

    def _device_request(self, fields: Fields, view: Fields, change: Difference) -> Request:
        vm, part = path_of(self.name, view["id"]), change.path[1]
        if part == "cdroms":
            if extra := [image for image in change.old if image not in change.new]:
                return Request("POST", f"{vm}/cdroms/actions/eject", {"image": extra[0]})
            image = next(image for image in change.new if image not in change.old)
            return Request("POST", f"{vm}/cdroms/actions/insert", {"image": image})
        if isinstance(change.new, NicChange):
            if change.new.removed:
                return Request("DELETE", f"{vm}/nics/{change.new.removed[0]}")
            # Two callers at once must not both add it.
            return Request("POST", f"{vm}/nics", change.new.added[0], view["revision"])
        declared = value_at(fields, change.path[:3])
        if part == "nics":
            nic = _nics_of(view)[int(change.path[2])]
            path = f"{vm}/nics/{nic['mac'] or nic['network']}"
            if change.path[3] in _NIC_SETTINGS:
                return Request("PATCH", path, {change.path[3]: change.new})
            return Request("PATCH", path, without(declared, *_NIC_IDENTITY, *_NIC_SETTINGS))
        field = str(change.path[3])
        if field == "source":
            return Request("PATCH", vm, {"next_image": change.new})
        action = {"size_gib": "grow", "pool": "move", "limits": "limit"}[field]
        body = declared["limits"] if field == "limits" else {field: change.new}
        return Request("POST", f"{vm}/disks/{declared['name']}/actions/{action}", body)


class NicChange(list[Fields]):
    """The declared NICs, with the MAC addresses to remove and the NICs to append."""

    def __init__(self, wanted: list[Fields], removed: list[str], added: list[Fields]) -> None:
        super().__init__(wanted)
        self.removed = removed
        self.added = added


def port_shortage(vm: Fields, volumes: int) -> str:
    """Return why an existing or declared VM cannot get so many volumes; empty if it can."""
    spec = vm.get("spec") or {}
    ports = spec.get("hot_plug_ports")
    if ports is None or volumes <= ports or spec.get("power") == "stopped":
        return ""
    return (
        f"the running vm {vm['name']} takes at most {ports} more volumes, not {volumes}: raise its "
        "spec.hot_plug_ports, which applies at its next start"
    )


def _is_stopped(view: Fields) -> bool:
    return bool(view["status"]["phase"] == "Stopped")


def _needs_stop(difference: Difference) -> bool:
    return difference.path[0] == "spec" and difference.path[1] in _NEEDS_STOP


def _is_by_action(difference: Difference) -> bool:
    return difference.path[0] == "spec" and difference.path[1] in _BY_ACTION


def _stopping(difference: Difference, view: Fields) -> Difference:
    if _is_stopped(view):
        return difference
    return replace(difference, effect=Effect.STOP, reason=_STOP_REASON)


def _nics_of(view: Fields) -> list[Fields]:
    """Return the NICs with their MAC and IP address; a VM from before 0.4 reports none."""
    return [
        nic | {"mac": port["mac"], "address": (port["address"] or "").partition("/")[0] or None}
        if port
        else nic
        for nic, port in _staying_nics(view)
    ]


def _staying_nics(view: Fields) -> list[tuple[Fields, Fields | None]]:
    """Return each NIC with its status, except removed ones that the guest has not released."""
    nics = zip_longest(view["spec"]["nics"], view["status"]["nics"])
    return [(nic, port) for nic, port in nics if not (port and port.get("leaving"))]


def _loss(inventory: Inventory, difference: Difference) -> str:
    """Return what the cluster will delete because of a change, if anything."""
    old, new = difference.old, difference.new
    if difference.path == ("labels",):
        selectors = [standby["labels"].items() for standby in inventory.readable("standby")]
        if "standby" in inventory.forbidden and not old.items() <= new.items():
            return "its standby copies may be deleted, which takes standbys:read to rule out"
        was, stays = (any(s and s <= labels.items() for s in selectors) for labels in (old, new))
        return "no standby selects it then, so its copies are deleted" if was and not stays else ""
    if difference.path == ("expiry", "until"):
        old, new = parse_time(old or ""), parse_time(new)
    elif difference.path != ("expiry", "keep_s"):
        return ""
    return "the VM is deleted earlier" if old is None or new < old else ""


def _with_template_labels(inventory: Inventory, fields: Fields, live: Fields) -> Fields:
    """Return the declared labels, and those that the VM has from its template."""
    inherited: Any = ()
    if fields.get("template"):
        templates = inventory.named("template", fields["template"])
        # Of a deleted template it is unknown which labels it had, so all stay.
        inherited = [key for found in templates for key in found["labels"]] if templates else live
    labels = {key: live[key] for key in inherited if key in live} | fields["labels"]
    return {key: value for key, value in labels.items() if value is not None}


def _declared_nics(inventory: Inventory, fields: Fields) -> list[Fields] | None:
    """Return the declared NICs; one that chooses no filter keeps what it has from its template."""
    nics: list[Fields] | None = value_at(fields, ("spec", "nics"))
    if not nics or not fields.get("template"):
        return nics
    templates = inventory.named("template", fields["template"])
    theirs = (nic for found in templates for nic in value_at(found, ("spec", "nics")) or ())
    # Of a deleted template it is unknown which groups it had, so all stay.
    if templates and not any(map(_chooses_filter, theirs)):
        return nics
    return [nic if _chooses_filter(nic) else without(nic, "groups", "unfiltered") for nic in nics]


def _chooses_filter(nic: Fields) -> bool:
    return bool(nic.get("groups") or nic.get("unfiltered"))


def _compare_flavor(
    inventory: Inventory, fields: Fields, live: Fields, view: Fields
) -> Iterator[Difference]:
    """Compare by size: a VM loses the name of its flavor when it is resized."""
    wanted = fields.get("flavor")
    if not wanted or wanted == live["flavor"]:
        return
    found = inventory.named("flavor", wanted)
    flavor = inventory.expected.get(("flavor", wanted)) or (found[0] if found else {})
    sizes = [name for name in _SIZES if not value_at(fields, ("spec", name))]
    if any(flavor.get(name) != live["spec"][name] for name in sizes):
        yield _stopping(Difference(("flavor",), live["flavor"], wanted), view)


def _compare_power(inventory: Inventory, wanted: str | None, view: Fields) -> Iterator[Difference]:
    power = view["spec"]["power"]
    if RESTART_LABEL in view["labels"]:
        reason = "finishes a change that had stopped the VM"
        wanted = wanted or "running"
    elif wanted in (None, power) or _is_power_automated(inventory, view):
        return
    else:
        reason = ""
    is_disruptive = wanted not in (power, "running")
    yield Difference(
        POWER, power, wanted, Effect.STOP if is_disruptive else Effect.IN_PLACE, reason
    )


def _is_power_automated(inventory: Inventory, view: Fields) -> bool:
    """Return whether a schedule or an expiry decides when a VM runs."""
    if value_at(view, ("expiry", "expired_at")):
        return True
    return any(
        (schedule["start"] or schedule["shutdown"])
        and schedule["labels"].items() <= view["labels"].items()
        for schedule in inventory.readable("schedule")
    )
