"""Lists requests that create and change objects in the rounds of an upgrade's story.

These objects need no other server and no overlay network, so any cluster can have them. Round 0
creates them. Each later round changes what earlier rounds have made, with routes of the previous
release. Where a kind has no such route, a round deletes one object and creates the next.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

Request = tuple[str, str, Any]

PASSWORD = "a sample of a password"
NO_VM = {"env": "none"}
_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
_RULE = {"expression": "vm.spec.vcpus < 9", "message": "no"}
CHANGED: dict[str, dict[str, Any]] = {
    "tenants": {"name": "shop", "quota": {"vms": 5}},
    "users": {"name": "ada", "password": PASSWORD},
    "service-accounts": {"name": "ci"},
    "volumes": {"name": "orders", "size_gib": 1},
    "images": {"name": "empty"},
    "schedules": {"name": "office", "labels": NO_VM, "shutdown": "19:00"},
    "admission-rules": {"name": "small", **_RULE},
    "event-rules": {"name": "rescue", "on": ["vm.io_failed"], "action": "snapshot"},
}
REPLACED: dict[str, dict[str, Any]] = {
    "tenants": {},
    "flavors": {"vcpus": 1, "memory_mib": 64, "root_gib": 1},
    "templates": {"spec": {"vcpus": 1, "memory_mib": 64}},
    "ssh-keys": {"public_key": _KEY},
    "placement-rules": _RULE,
    "silences": {"match": {"rule": "node_silent"}, "lifetime_s": 86400},
    "api-keys": {"service_account": "ci", "tenant": "shop"},
}


def plain_requests(number: int) -> Iterator[Request]:
    if number == 0:
        yield from (("POST", f"/{kind}", body) for kind, body in CHANGED.items())
        role = {"role": "operator", "tenant": "shop"}
        yield "POST", "/users/ada/actions/grant", role
        yield "POST", "/service-accounts/ci/actions/grant", role
    for kind, body in REPLACED.items():
        yield from replaced(kind, body, number)
    text, is_odd = f"round {number}", number % 2 == 1
    for kind, patch in {
        "tenants": {"description": text},
        "users": {"description": text},
        "service-accounts": {"description": text},
        "volumes": {"protected": is_odd},
        "images": {"protected": is_odd},
        "schedules": {"shutdown": f"19:0{number}"},
        "admission-rules": {"message": text},
        "event-rules": {"condition": f"{number} < 9"},
    }.items():
        yield "PATCH", f"/{kind}/{CHANGED[kind]['name']}", patch
    yield "PATCH", "/cluster/settings", {"audit": {"keep_days": 400 + number}}


def replaced(kind: str, body: dict[str, Any], number: int) -> Iterator[Request]:
    """Yield the deletion of the last round's object, and the creation of this round's."""
    if number:
        yield "DELETE", f"/{kind}/round-{number - 1}", None
    yield "POST", f"/{kind}", {"name": f"round-{number}", **body}
