"""Lists all kinds, and handles those that differ from the general rules of ``Kind``."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from http import HTTPStatus
from typing import ClassVar

from msgspec.structs import replace

from ..errors import ApiError
from .containers import ENV
from .differences import Difference, Effect
from .inventory import Inventory, path_of
from .kind import REFERENCE, REPLACES, Kind, Request
from .monitors import plain_monitors
from .shapes import FieldPath, Fields, Shape, load_api_kinds, value_at, without
from .validation import InvalidField
from .vms import Vm

_ROLE = Shape(
    type="object",
    required=("role",),
    fields={
        "role": Shape(type="string", meaning="The name of the role."),
        "tenant": replace(REFERENCE, meaning="The tenant in which the role counts."),
    },
    description="A role in a tenant or, without one, in the whole cluster.",
)
# A firewall rule whose peer is a security group.
_PEER_GROUP = re.compile(r".*@[0-9.-]*[a-z][a-z0-9.-]*", re.IGNORECASE)


class Image(Kind):
    holds_data = True
    secret_paths = (("source", "password"),)

    def successor(self, inventory: Inventory, view: Fields) -> Fields | None:
        """Return the build that has taken over the name; the view's may be deleted by now."""
        if not view:
            return None
        name = inventory.name_of(self.name, view["id"]) if view["superseded"] else view["name"]
        found = self.find(inventory, {"name": name})
        if not found or found["id"] == view["id"]:
            return None
        entry = value_at(view, ("catalog", "name"))
        is_same_entry = entry and entry == value_at(found, ("catalog", "name"))
        is_later_build = found.get("first_build") == (view.get("first_build") or view["id"])
        return found if is_same_entry or is_later_build else None

    def is_declarable(self, view: Fields) -> bool:
        return not view.get("superseded") and not view["name"].endswith(".updating")

    def obstacle(self, view: Fields) -> str:
        if view["state"] != "failed":
            return ""
        cause = value_at(view, ("fault", "detail"))
        return f"could not be imported ({cause}): novacron image rm {view['name']}, then try again"

    def creation_obstacle(self, fields: Fields) -> str:
        if fields.get("source") or fields.get("catalog"):
            return ""
        return "has neither source nor catalog: add one, or upload it with novacron image upload"

    def _live(self, inventory: Inventory, view: Fields) -> Fields:
        catalog = value_at(view, ("catalog", "name"))
        source = {"url": view["source"], "sha256": view["sha256"] or None}
        return view | {
            "catalog": catalog,
            "source": source if source["url"] and not catalog else None,
        }

    def _compare(
        self, inventory: Inventory, fields: Fields, live: Fields, view: Fields
    ) -> Iterator[Difference]:
        source = fields.get("source")
        # The API does not show the query of a URL, which may be a password.
        if source and source["url"].partition("?")[0] == view["source"].partition("?")[0]:
            fields = fields | {"source": without(source, "url")}
        return super()._compare(inventory, fields, live, view)


class Volume(Kind):
    holds_data = True
    action_fields: ClassVar = {
        "vm": replace(REFERENCE, meaning="The VM that the volume is attached to.")
    }
    change_notes: ClassVar = {
        "size_gib": "Grows in place while attached. Any other change replaces the volume.",
        "pool": "Moves in place while attached. Otherwise a change replaces the volume.",
    }

    def _compare(
        self, inventory: Inventory, fields: Fields, live: Fields, view: Fields
    ) -> Iterator[Difference]:
        is_attached = bool(view["vm"] and fields.get("vm", view["vm"]))
        for found in super()._compare(inventory, fields, live, view):
            if found.path == ("vm",) and view["vm"]:
                yield replace(found, reason="detaches it: unmount it in the guest first")
            elif found.path not in (("size_gib",), ("pool",)):
                yield found
            elif found.path == ("size_gib",) and found.new < found.old:
                yield replace(found, reason="a volume cannot shrink")
            elif is_attached:
                yield replace(found, effect=Effect.IN_PLACE, reason="")
            else:
                yield replace(found, reason="changes only while the volume is attached to a VM")

    def next_request(self, fields: Fields, view: Fields, pending: Sequence[Difference]) -> Request:
        changed = {change.path[0]: change.new for change in pending}
        for field, action in (("size_gib", "grow"), ("pool", "move")):
            if field in changed:
                path = f"/vms/{view['vm']}/disks/{view['disk']}/actions/{action}"
                return Request("POST", path, {field: changed[field]})
        if "vm" not in changed:
            return super().next_request(fields, view, pending)
        if view["vm"]:
            return self._action(view, "detach")
        return self._action(view, "attach", {"vm": changed["vm"]})

    def undo_request(self, fields: Fields, before: Fields, view: Fields) -> Request | None:
        if before["vm"] and fields.get("vm") and not view["vm"]:
            return self._action(view, "attach", {"vm": before["vm"], "disk": before["disk"]})
        return None

    def deletion(self, view: Fields) -> list[Request]:
        return [*([self._action(view, "detach")] if view["vm"] else []), *super().deletion(view)]


class Network(Kind):
    def find(self, inventory: Inventory, fields: Fields) -> Fields | None:
        """A network of the cluster can have the name of an older overlay network."""
        found = super().find(inventory, fields)
        twins = filter(inventory.is_own, inventory.named(self.name, found["name"]) if found else ())
        return next((v for v in twins if v["overlay"] == bool(fields.get("overlay"))), found)

    def describe(self, inventory: Inventory, view: Fields) -> Fields:
        derived = ("gateway", "first", "last") if view["overlay"] else ()
        return without(super().describe(inventory, view), *derived)

    def _compare(
        self, inventory: Inventory, fields: Fields, live: Fields, view: Fields
    ) -> Iterator[Difference]:
        reason = "existing guests get them only by DHCP in an overlay network"
        for found in super()._compare(inventory, fields, live, view):
            yield replace(found, reason=reason) if found.path == ("dns",) else found


class Template(Kind):
    secret_paths = (ENV,)

    def _compare(
        self, inventory: Inventory, fields: Fields, live: Fields, view: Fields
    ) -> Iterator[Difference]:
        declared, stored = fields.get("spec") or {}, live["spec"]
        # The view omits what the template does not set, which would hide an added field.
        live = live | {"spec": _with_nulls(stored, declared)}
        if fields.get("os") and declared.get("disks") and stored.get("disks"):
            # ``os`` sets the size of the first disk.
            first = {"size_gib": stored["disks"][0]["size_gib"]} | declared["disks"][0]
            fields = fields | {"spec": declared | {"disks": [first, *declared["disks"][1:]]}}
        return super()._compare(inventory, fields, live, view)


class Tenant(Kind):
    def _patch(self, fields: Fields, view: Fields, pending: Sequence[Difference]) -> Fields:
        body = super()._patch(fields, view, pending)
        if "quota" in body:  # The API replaces all limits.
            body["quota"] = view["quota"] | body["quota"]
        return body


class Account(Kind):
    """A user or a service account."""

    action_fields: ClassVar = {
        "roles": Shape(type="array", item=_ROLE, meaning="All roles of the account.")
    }

    def _live(self, inventory: Inventory, view: Fields) -> Fields:
        roles = [{"role": role["role"], "tenant": role["tenant_name"]} for role in view["roles"]]
        return view | {"roles": roles}

    def _is_mutable(self, path: FieldPath) -> bool:
        return path == ("password",) or super()._is_mutable(path)

    def next_request(self, fields: Fields, view: Fields, pending: Sequence[Difference]) -> Request:
        if pending[0].path == ("password",):
            return self._action(view, "set-password", {"password": fields["password"]})
        if pending[0].path != ("roles",):
            others = [change for change in pending if change.path[0] not in ("roles", "password")]
            return super().next_request(fields, view, others)
        held = {
            (role["role"], role[spelling])
            for role in view["roles"]
            for spelling in ("tenant", "tenant_name")
        }
        # Grant first: a caller may be changing their own roles.
        for role in fields["roles"]:
            if (role["role"], role.get("tenant")) not in held:
                return self._action(view, "grant", role)
        tenants = {role.get("tenant") for role in fields["roles"]}
        extra = [r for r in view["roles"] if not tenants & {r["tenant"], r["tenant_name"]}]
        return self._action(view, "revoke", {"tenant": (extra or view["roles"])[0]["tenant"]})

    def validate(self, fields: Fields) -> list[InvalidField]:
        errors = super().validate(fields)
        tenants = [] if errors else [role.get("tenant") for role in fields.get("roles", ())]
        if len(set(tenants)) < len(tenants):
            errors.append(InvalidField(("roles",), "can have only one role for each tenant"))
        return errors


class ApiKey(Kind):
    shown_once = ("token",)

    def is_declarable(self, view: Fields) -> bool:
        """A key cannot be created again from a list: its token would be another."""
        return False

    def find(self, inventory: Inventory, fields: Fields) -> Fields | None:
        """Names are unique only among the keys of one account."""
        owner = fields.get("service_account") or inventory.me["id"]
        keys = (key for key in inventory.all(self.name) if key["name"] == fields.get("name"))
        return next((key for key in keys if owner in (key["owner"], key["owner_name"])), None)

    def _live(self, inventory: Inventory, view: Fields) -> Fields:
        is_of_program = (view["owner"] or "").startswith("service-account")
        return view | {"service_account": view["owner_name"] if is_of_program else None}


class Silence(Kind):
    def is_declarable(self, view: Fields) -> bool:
        """A silence ends by itself."""
        return False


class AlertRoute(Kind):
    shown_once = ("secret",)
    more_secrets = ("webhook",)

    def generated_secrets(self, fields: Fields) -> tuple[str, ...]:
        is_signed = not fields.get("mail") and fields.get("form", "standard") == "standard"
        return super().generated_secrets(fields) if is_signed else ()


class Webhook(Kind):
    shown_once = ("secret",)

    def generated_secrets(self, fields: Fields) -> tuple[str, ...]:
        is_signed = fields.get("form", "standard") == "standard"
        return super().generated_secrets(fields) if is_signed else ()

    def _live(self, inventory: Inventory, view: Fields) -> Fields:
        return super()._live(inventory, view) | {"cluster": not view["tenant"]}


class EventSink(Kind):
    def _live(self, inventory: Inventory, view: Fields) -> Fields:
        if view["type"] != "syslog":
            return view
        is_partial = view["events"] != view["audit"]
        return view | {"only": ("events" if view["events"] else "audit") if is_partial else None}


class BackupTarget(Kind):
    holds_data = True
    shown_once = ("passphrase",)

    def is_declarable(self, view: Fields) -> bool:
        """Members of a tenant do not see where a target is."""
        return bool(view["url"])


class ImportSource(Kind):
    needs = ("backup-target",)

    def _live(self, inventory: Inventory, view: Fields) -> Fields:
        """A cloud has no host key, and an empty one could not be declared."""
        return super()._live(inventory, view) | {"host_key": view["host_key"] or None}


class Pool(Kind):
    holds_data = True

    def is_declarable(self, view: Fields) -> bool:
        """Other pools are defined by their nodes, or are hidden from the caller."""
        return bool(view["managed"] and (view["directory"] or view["ceph"]))

    def _compare(
        self, inventory: Inventory, fields: Fields, live: Fields, view: Fields
    ) -> Iterator[Difference]:
        if declared := value_at(fields, ("ceph", "monitors")):
            monitors = list(dict.fromkeys(plain_monitors(" ".join(declared))))
            fields = fields | {"ceph": fields["ceph"] | {"monitors": monitors}}
        return super()._compare(inventory, fields, live, view)


class PriceList(Kind):
    def describe(self, inventory: Inventory, view: Fields) -> Fields:
        fields = super().describe(inventory, view)
        return fields if view.get("cloud") else without(fields, "bills_stopped")


class Standby(Kind):
    holds_data = True
    change_notes: ClassVar = {"labels": "A change deletes the copies of VMs that no longer match."}

    def _compare(
        self, inventory: Inventory, fields: Fields, live: Fields, view: Fields
    ) -> Iterator[Difference]:
        for found in super()._compare(inventory, fields, live, view):
            if found.path == ("labels",) and view["vms"] and found.new.items() - found.old.items():
                reason = "deletes the copies of VMs that it no longer selects"
                found = replace(found, effect=Effect.SHRINK, reason=reason)
            yield found

    def _can_clear(self, path: FieldPath) -> bool:
        return path in (("node",), ("pool",))

    def _patch(self, fields: Fields, view: Fields, pending: Sequence[Difference]) -> Fields:
        body = super()._patch(fields, view, pending)
        return body | {f"any_{name}": True for name, value in body.items() if value is None}


class IdentityProvider(Kind):
    holds_data = True  # Logins, trusts and the roles of its groups are deleted with it.
    change_notes: ClassVar = {"issuer": REPLACES}

    def _live(self, inventory: Inventory, view: Fields) -> Fields:
        live: Fields = view | (view["setup"] or {})
        return live

    def _compare(
        self, inventory: Inventory, fields: Fields, live: Fields, view: Fields
    ) -> Iterator[Difference]:
        if fields.get("scopes") is not None:
            fields = fields | {"scopes": list(dict.fromkeys(("openid", *fields["scopes"])))}
        for found in super()._compare(inventory, fields, live, view):
            if found.path == ("issuer",):
                reason = "accounts move to a new issuer only by novacron identity-provider set"
                found = replace(found, effect=Effect.REPLACE, reason=reason)
            yield found


class SecurityGroup(Kind):
    def creation(self, fields: Fields) -> Fields:
        """Leave the rules about groups to the update, since two groups may name each other."""
        body = super().creation(fields)
        for name in {"allow", "allow_out"} & body.keys():
            body[name] = [rule for rule in body[name] if not _PEER_GROUP.fullmatch(rule.strip())]
        return body


class FloatingIp(Kind):
    identity = "address"
    needs = ("router", "network")

    def deletion(self, view: Fields) -> list[Request]:
        (delete,) = super().deletion(view)
        return [Request("PATCH", delete.path, {"vm": None}), delete] if view["vm"] else [delete]


class LoadBalancer(Kind):
    needs = ("router", "network")


class VmGroup(Kind):
    holds_data = True
    _VERSION = ("template", "image", "cloud_init")
    _UPDATE = "a rolling update replaces all members"
    change_notes: ClassVar = {
        **dict.fromkeys(_VERSION, "A change replaces all members by a rolling update."),
        **dict.fromkeys(("count", "scaling.max"), "A lower number deletes members."),
    }

    def _live(self, inventory: Inventory, view: Fields) -> Fields:
        version = view["versions"][-1]
        live = view | {"template": version["template"], "spread": view["spread"] or None}
        if version["image"]:
            live["image"] = inventory.name_of("image", version["image"])
        else:
            live["image"] = None
        return live if version["has_cloud_init"] else live | {"cloud_init": None}

    def describe(self, inventory: Inventory, view: Fields) -> Fields:
        fields = super().describe(inventory, view)
        return without(fields, "count") if view["scaling"] else fields

    def _can_clear(self, path: FieldPath) -> bool:
        return path in (("scaling",), ("spread",))

    def _compare(
        self, inventory: Inventory, fields: Fields, live: Fields, view: Fields
    ) -> Iterator[Difference]:
        if fields.get("scaling", view["scaling"]):
            fields = without(fields, "count")  # Autoscaling owns it.
        if "cloud_init" in fields and "cloud_init" not in live:
            data = fields["cloud_init"]
            if data is None or not self._has_cloud_init(inventory, data, view):
                yield Difference(("cloud_init",), "(secret)", data, reason=self._UPDATE)
        for found in super()._compare(inventory, fields, live, view):
            limit = value_at(
                fields, ("scaling", "max") if found.path[0] == "scaling" else ("count",)
            )
            sets_limit = found.path in (("count",), ("scaling",), ("scaling", "max"))
            if sets_limit and limit is not None and limit < view["count"]:
                reason = f"deletes {view['count'] - limit} of the members with their disks"
                found = replace(found, effect=Effect.SHRINK, reason=reason)
            elif found.path[0] in self._VERSION:
                found = replace(found, reason=self._UPDATE)
            yield found

    def _has_cloud_init(self, inventory: Inventory, data: Fields, view: Fields) -> bool:
        """Ask by a dry run whether the data would start an update; the API never returns it."""
        path, query = path_of(self.name, view["id"]), (("dry_run", "true"),)
        try:
            plan = inventory.send("PATCH", path, {"cloud_init": data}, query=query)
        except ApiError as error:
            if error.problem.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.UNPROCESSABLE_ENTITY):
                raise
            # A viewer cannot ask. Invalid data cannot be the present one.
            return error.problem.status == HTTPStatus.FORBIDDEN
        return bool(plan["group"]["versions"][-1]["number"] == view["versions"][-1]["number"])

    def uncompared(self, inventory: Inventory, fields: Fields, view: Fields) -> list[str]:
        return []

    def _patch(self, fields: Fields, view: Fields, pending: Sequence[Difference]) -> Fields:
        body = super()._patch(fields, view, pending)
        if "cloud_init" in body:
            body["cloud_init"] = fields["cloud_init"]  # The API replaces all its parts.
        if "template" in body and "image" in fields:
            body["image"] = fields["image"]  # A template alone would bring its own.
        return body


def _with_nulls(stored: Fields, declared: Fields) -> Fields:
    """Return stored fields with null for each declared one that they lack."""
    filled = dict.fromkeys(declared) | stored
    for name, value in declared.items():
        if isinstance(value, dict) and isinstance(filled[name], dict):
            filled[name] = _with_nulls(stored[name], value)
    return filled


_SPECIAL: dict[str, type[Kind]] = {
    "alert-route": AlertRoute,
    "api-key": ApiKey,
    "backup-target": BackupTarget,
    "event-sink": EventSink,
    "floating-ip": FloatingIp,
    "identity-provider": IdentityProvider,
    "image": Image,
    "import-source": ImportSource,
    "load-balancer": LoadBalancer,
    "network": Network,
    "pool": Pool,
    "price-list": PriceList,
    "security-group": SecurityGroup,
    "service-account": Account,
    "silence": Silence,
    "standby": Standby,
    "template": Template,
    "tenant": Tenant,
    "user": Account,
    "vm": Vm,
    "vm-group": VmGroup,
    "volume": Volume,
    "webhook": Webhook,
}
KINDS: dict[str, Kind] = {api.name: _SPECIAL.get(api.name, Kind)(api) for api in load_api_kinds()}
