"""Lists the least role that each route of the API needs, and bodies for its requests."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from controlplane.api.route import BASE, Route
from shared.identity import WHOLE_CLUSTER, Role
from tests.sign_on.own_provider import ISSUER
from tests.unit.api_world import new_vm
from tests.unit.import_samples import URL

EVERYONE, VIEWER, OPERATOR, ADMIN, NO_ROLE = range(5)


class Needs(Struct, frozen=True):
    """The least role that may use a route: one in the tenant, or one in the whole cluster."""

    in_tenant: int
    in_cluster: int


OPEN = Needs(EVERYONE, EVERYONE)
OWN = Needs(EVERYONE, EVERYONE)
# The users of this test have API keys, which cannot change what their accounts log in with.
OWN_BY_LOGIN = Needs(NO_ROLE, NO_ROLE)
READ = Needs(VIEWER, VIEWER)
CHANGE = Needs(OPERATOR, OPERATOR)
SEE_MEMBERS = Needs(ADMIN, VIEWER)
SET_MEMBERS = Needs(ADMIN, ADMIN)
SEE_CELL = Needs(NO_ROLE, VIEWER)
CHANGE_CELL = Needs(NO_ROLE, OPERATOR)
RULE_CELL = Needs(NO_ROLE, ADMIN)

# An account that another tenant manages, and that has a role here, is a member like others.
NAMES_GUESTS = "GET /tenants/{tenant}/members"

# Below /api/v1. ``test_authorization_matrix.py`` fails for a route that is missing here.
RULES: dict[str, Needs] = {
    "GET /vms": READ,
    "POST /vms": CHANGE,
    "GET /vms/{vm}": READ,
    "PATCH /vms/{vm}": CHANGE,
    "DELETE /vms/{vm}": CHANGE,
    "GET /vms/{vm}/placement": READ,
    "GET /vms/{vm}/metrics": READ,
    "GET /vms/{vm}/console-log": READ,
    "GET /vms/{vm}/guest": READ,
    "GET /vms/{vm}/screenshot": CHANGE,
    "POST /vms/{vm}/actions/console": CHANGE,
    "POST /vms/{vm}/actions/shutdown": CHANGE,
    "POST /vms/{vm}/actions/start": CHANGE,
    "POST /vms/{vm}/actions/stop": CHANGE,
    "POST /vms/{vm}/actions/reboot": CHANGE,
    "POST /vms/{vm}/actions/reset": CHANGE,
    "POST /vms/{vm}/actions/pause": CHANGE,
    "POST /vms/{vm}/actions/resume": CHANGE,
    "POST /vms/{vm}/actions/migrate": CHANGE,
    "POST /vms/{vm}/actions/manage": CHANGE,
    "POST /vms/{vm}/actions/clone": CHANGE,
    "POST /vms/{vm}/actions/merge": CHANGE,
    "POST /vms/{vm}/actions/release": CHANGE_CELL,
    "POST /vms/{vm}/disks/{disk}/actions/grow": CHANGE,
    "POST /vms/{vm}/disks/{disk}/actions/move": CHANGE,
    "POST /vms/{vm}/cdroms/actions/insert": CHANGE,
    "POST /vms/{vm}/cdroms/actions/eject": CHANGE,
    "GET /vms/{vm}/nics": READ,
    "POST /vms/{vm}/nics": CHANGE,
    "DELETE /vms/{vm}/nics/{nic}": CHANGE,
    "GET /vms/{vm}/snapshots": READ,
    "POST /vms/{vm}/snapshots": CHANGE,
    "DELETE /vms/{vm}/snapshots/{snapshot}": CHANGE,
    "POST /vms/{vm}/snapshots/{snapshot}/actions/revert": CHANGE,
    "POST /batches": CHANGE,
    "POST /placement-plans": READ,
    "GET /images": READ,
    "POST /images": CHANGE,
    "GET /images/{image}": READ,
    "PATCH /images/{image}": CHANGE,
    "DELETE /images/{image}": CHANGE,
    "PUT /images/{image}/content": CHANGE,
    "GET /volumes": READ,
    "POST /volumes": CHANGE,
    "GET /volumes/{volume}": READ,
    "PATCH /volumes/{volume}": CHANGE,
    "DELETE /volumes/{volume}": CHANGE,
    "POST /volumes/{volume}/actions/attach": CHANGE,
    "POST /volumes/{volume}/actions/detach": CHANGE,
    "GET /templates": READ,
    "POST /templates": CHANGE,
    "GET /templates/{template}": READ,
    "DELETE /templates/{template}": CHANGE,
    "GET /ssh-keys": READ,
    "POST /ssh-keys": CHANGE,
    "GET /ssh-keys/{ssh_key}": READ,
    "DELETE /ssh-keys/{ssh_key}": CHANGE,
    "GET /migrations": READ,
    "GET /migrations/{operation}": READ,
    "GET /operations": READ,
    "GET /operations/{operation}": READ,
    "POST /operations/{operation}/actions/cancel": CHANGE,
    "GET /events": READ,
    "GET /audit-records": SEE_MEMBERS,
    "GET /audit-records/export": SEE_MEMBERS,
    "GET /audit-records/verification": SEE_CELL,
    "GET /metrics": READ,
    "GET /findings": READ,
    "GET /prometheus/targets": SEE_CELL,
    "GET /summary": READ,
    "POST /vms/{vm}/actions/backup": CHANGE,
    "GET /backups": READ,
    "GET /backups/{backup}": READ,
    "GET /backups/{backup}/screenshot": CHANGE,
    "DELETE /backups/{backup}": CHANGE,
    "POST /backups/{backup}/actions/restore": CHANGE,
    "POST /backups/{backup}/actions/verify": CHANGE,
    "GET /rebalances": SEE_CELL,
    "POST /rebalances": CHANGE_CELL,
    "GET /rebalances/{rebalance}": SEE_CELL,
    "GET /costs": READ,
    "GET /costs/export": READ,
    "GET /capacity": SEE_CELL,
    "POST /capacity/fit": SEE_CELL,
    "GET /forecasts": SEE_CELL,
    "GET /networks": READ,
    # About overlay networks; ``test_ovn_networks.py`` has the rules for those of the cell.
    "POST /networks": CHANGE,
    "GET /networks/{network}": READ,
    "DELETE /networks/{network}": CHANGE,
    "GET /flavors": READ,
    "POST /flavors": CHANGE_CELL,
    "GET /flavors/{flavor}": READ,
    "DELETE /flavors/{flavor}": CHANGE_CELL,
    "GET /price-lists": READ,
    "POST /price-lists": RULE_CELL,
    "GET /price-lists/{price_list}": READ,
    "DELETE /price-lists/{price_list}": RULE_CELL,
    "GET /placement-rules": SEE_CELL,
    "POST /placement-rules": RULE_CELL,
    "GET /placement-rules/{placement_rule}": SEE_CELL,
    "DELETE /placement-rules/{placement_rule}": RULE_CELL,
    "POST /placement-rules/actions/check": RULE_CELL,
    "GET /alerts": SEE_CELL,
    "GET /alerts/{alert}": SEE_CELL,
    "GET /silences": SEE_CELL,
    "POST /silences": CHANGE_CELL,
    "GET /silences/{silence}": SEE_CELL,
    "DELETE /silences/{silence}": CHANGE_CELL,
    "GET /alert-routes": CHANGE_CELL,
    "POST /alert-routes": RULE_CELL,
    "GET /alert-routes/{alert_route}": CHANGE_CELL,
    "DELETE /alert-routes/{alert_route}": RULE_CELL,
    "POST /alert-routes/{alert_route}/actions/test": RULE_CELL,
    "GET /vaults": SEE_CELL,
    "GET /vaults/{vault}": SEE_CELL,
    "DELETE /vaults/{vault}": RULE_CELL,
    "GET /backup-summary": READ,
    "GET /backup-targets": READ,
    "POST /backup-targets": RULE_CELL,
    "GET /backup-targets/{backup_target}": READ,
    "DELETE /backup-targets/{backup_target}": RULE_CELL,
    "POST /backup-targets/actions/adopt": RULE_CELL,
    "GET /backup-plans": SEE_CELL,
    "POST /backup-plans": CHANGE_CELL,
    "GET /backup-plans/{backup_plan}": SEE_CELL,
    "PATCH /backup-plans/{backup_plan}": CHANGE_CELL,
    "DELETE /backup-plans/{backup_plan}": CHANGE_CELL,
    "GET /standbys": READ,
    "POST /standbys": CHANGE,
    "GET /standbys/{standby}": READ,
    "PATCH /standbys/{standby}": CHANGE,
    "DELETE /standbys/{standby}": CHANGE,
    "GET /standby-summary": READ,
    "GET /vms/{vm}/standby": READ,
    "POST /vms/{vm}/actions/start-from-standby": CHANGE,
    "GET /import-sources": SEE_CELL,
    "POST /import-sources": RULE_CELL,
    "POST /import-sources/actions/probe": RULE_CELL,
    "GET /import-sources/{import_source}": SEE_CELL,
    "PATCH /import-sources/{import_source}": RULE_CELL,
    "DELETE /import-sources/{import_source}": RULE_CELL,
    "GET /import-sources/{import_source}/vms": CHANGE_CELL,
    "GET /imports": SEE_CELL,
    "POST /imports": CHANGE_CELL,
    "GET /imports/{import}": SEE_CELL,
    "DELETE /imports/{import}": CHANGE_CELL,
    "POST /imports/{import}/actions/start": CHANGE_CELL,
    "POST /imports/{import}/actions/back": CHANGE_CELL,
    "POST /imports/{import}/actions/confirm-off": CHANGE_CELL,
    "GET /tenants": READ,
    "POST /tenants": RULE_CELL,
    "GET /tenants/{tenant}": READ,
    "GET /tenants/{tenant}/members": SEE_MEMBERS,
    "PATCH /tenants/{tenant}": RULE_CELL,
    "DELETE /tenants/{tenant}": RULE_CELL,
    "GET /users": SEE_CELL,
    "POST /users": RULE_CELL,
    "GET /users/{user}": SEE_CELL,
    "PATCH /users/{user}": RULE_CELL,
    "DELETE /users/{user}": RULE_CELL,
    "POST /users/{user}/actions/grant": SET_MEMBERS,
    "POST /users/{user}/actions/revoke": SET_MEMBERS,
    "GET /service-accounts": SEE_MEMBERS,
    "POST /service-accounts": SET_MEMBERS,
    "GET /service-accounts/{service_account}": SEE_MEMBERS,
    "PATCH /service-accounts/{service_account}": SET_MEMBERS,
    "DELETE /service-accounts/{service_account}": SET_MEMBERS,
    "POST /service-accounts/{service_account}/actions/grant": SET_MEMBERS,
    "POST /service-accounts/{service_account}/actions/revoke": SET_MEMBERS,
    "POST /service-accounts/{service_account}/actions/trust": OWN_BY_LOGIN,
    "POST /service-accounts/{service_account}/actions/untrust": SET_MEMBERS,
    "GET /identity-providers": SEE_MEMBERS,
    "POST /identity-providers": RULE_CELL,
    "GET /identity-providers/{identity_provider}": SEE_MEMBERS,
    "PATCH /identity-providers/{identity_provider}": RULE_CELL,
    "DELETE /identity-providers/{identity_provider}": RULE_CELL,
    "POST /identity-providers/{identity_provider}/actions/test": RULE_CELL,
    "POST /identity-providers/{identity_provider}/actions/grant": SET_MEMBERS,
    "POST /identity-providers/{identity_provider}/actions/revoke": SET_MEMBERS,
    "POST /identity-providers/{identity_provider}/back-channel-logout": OPEN,
    "GET /nodes": SEE_CELL,
    "GET /nodes/{node}": SEE_CELL,
    "GET /nodes/{node}/metrics": SEE_CELL,
    "GET /nodes/{node}/foreign-domains": SEE_CELL,
    "GET /nodes/{node}/power": SEE_CELL,
    "PUT /nodes/{node}/power": CHANGE_CELL,
    "DELETE /nodes/{node}/power": CHANGE_CELL,
    "DELETE /nodes/{node}": CHANGE_CELL,
    "POST /nodes/{node}/actions/cordon": CHANGE_CELL,
    "POST /nodes/{node}/actions/uncordon": CHANGE_CELL,
    "POST /nodes/{node}/actions/taint": CHANGE_CELL,
    "POST /nodes/{node}/actions/untaint": CHANGE_CELL,
    "POST /nodes/{node}/actions/fence": CHANGE_CELL,
    "POST /nodes/{node}/actions/confirm-off": CHANGE_CELL,
    "POST /nodes/{node}/actions/declare-gone": CHANGE_CELL,
    "POST /nodes/{node}/actions/adopt": CHANGE_CELL,
    "POST /nodes/{node}/actions/drain": CHANGE_CELL,
    "POST /nodes/{node}/actions/test-power": CHANGE_CELL,
    "GET /join-tokens": SEE_CELL,
    "POST /join-tokens": CHANGE_CELL,
    "DELETE /join-tokens/{token}": CHANGE_CELL,
    "GET /admissions": SEE_CELL,
    "POST /admissions/{name}/actions/approve": CHANGE_CELL,
    "POST /admissions/{name}/actions/revoke": CHANGE_CELL,
    "GET /cluster": SEE_CELL,
    "GET /cluster/settings": SEE_CELL,
    "PATCH /cluster/settings": RULE_CELL,
    "GET /cluster/backup": RULE_CELL,
    "POST /cluster/actions/finalize-upgrade": RULE_CELL,
    "POST /cluster/actions/step-down": RULE_CELL,
    "POST /cluster/actions/repair-store": RULE_CELL,
    "GET /shares/{kind}/{name}": SEE_CELL,
    "PUT /shares/{kind}/{name}": RULE_CELL,
    "POST /users/{user}/actions/set-password": RULE_CELL,
    "POST /users/{user}/actions/end-second-factor": RULE_CELL,
    "GET /me": OWN,
    "GET /me/preferences": OWN,
    "PUT /me/preferences": OWN,
    "PUT /me/password": OWN_BY_LOGIN,
    "POST /me/actions/begin-second-factor": OWN_BY_LOGIN,
    "POST /me/actions/confirm-second-factor": OWN_BY_LOGIN,
    "POST /me/actions/end-second-factor": OWN_BY_LOGIN,
    "POST /me/actions/add-login": OWN_BY_LOGIN,
    "GET /me/provider-logout": OWN,
    "POST /terminal-codes": OWN,
    "GET /login-options": OPEN,
    "POST /sign-ons": OPEN,
    "GET /sessions": OWN,
    "DELETE /sessions/{session}": OWN,
    "POST /login-links": OWN,
    "GET /api-keys": OWN,
    "POST /api-keys": OWN_BY_LOGIN,
    "GET /api-keys/{api_key}": OWN,
    "DELETE /api-keys/{api_key}": OWN_BY_LOGIN,
    "POST /sessions": OPEN,
    "POST /sessions/actions/renew": OPEN,
    "GET /ca": OPEN,
    "POST /enrolments": OPEN,
    "POST /vault-enrolments": OPEN,
}
RULES_AT_ROOT: dict[str, Needs] = {
    "GET /healthz": OPEN,
    "GET /readyz": OPEN,
    "GET /jwks.json": OPEN,
    "GET /metrics": SEE_CELL,
}
# The bodies of requests that need one.
BODIES: dict[str, dict[str, Any]] = {
    "POST /vms": new_vm("new"),
    "POST /placement-plans": new_vm("new"),
    "POST /capacity/fit": {"spec": {"vcpus": 1, "memory_mib": 64}},
    "POST /batches": {"action": "stop", "vms": ["red-vm"]},
    "PATCH /vms/{vm}": {"protected": True},
    "POST /vms/{vm}/disks/{disk}/actions/grow": {"size_gib": 2},
    "POST /vms/{vm}/disks/{disk}/actions/move": {"pool": "shared"},
    "POST /vms/{vm}/cdroms/actions/insert": {"image": "red-image"},
    "POST /vms/{vm}/actions/clone": {"name": "new"},
    "POST /vms/{vm}/snapshots": {"name": "second"},
    "POST /vms/{vm}/nics": {"network": "red-network"},
    "POST /images": {"name": "new"},
    "PATCH /images/{image}": {"protected": True},
    "POST /volumes": {"name": "new", "size_gib": 1},
    "PATCH /volumes/{volume}": {"protected": True},
    "POST /volumes/{volume}/actions/attach": {"vm": "red-vm"},
    "POST /templates": {"name": "new"},
    "POST /ssh-keys": {"name": "new", "public_key": "ssh-ed25519 AAAA"},
    "POST /networks": {"name": "new", "overlay": True},
    "POST /flavors": {"name": "new", "vcpus": 1, "memory_mib": 64},
    "POST /price-lists": {
        "name": "new",
        "first_month": "2998-01",
        "currency": "EUR",
        "vcpu_hour": "1",
    },
    "POST /placement-rules": {"name": "new", "expression": "true", "message": "no"},
    "POST /placement-rules/actions/check": {"expression": "true", "vm": "red-vm"},
    "POST /silences": {"match": {"rule": "node_silent"}, "lifetime_s": 60},
    "POST /alert-routes": {"name": "new", "mail": ["ada@example.com"]},
    "POST /backup-targets": {"name": "new", "vault": "cellar", "url": "/new"},
    "POST /backup-targets/actions/adopt": {
        "name": "new",
        "vault": "cellar",
        "url": "/new",
        "passphrase": "secret",
    },
    "POST /backup-plans": {"name": "new", "targets": ["nightly"]},
    "PATCH /backup-plans/{backup_plan}": {"paused": True},
    "POST /standbys": {"name": "new", "labels": {"tier": "gold"}},
    "PATCH /standbys/{standby}": {"keep": 2},
    "POST /import-sources": {"name": "new", "url": URL, "host_key": "ssh-ed25519 AAAA"},
    "POST /import-sources/actions/probe": {"url": URL},
    "POST /imports": {"source": "old", "vm": "100"},
    "POST /tenants": {"name": "new"},
    "POST /users": {"name": "new"},
    "POST /service-accounts": {"name": "new"},
    "POST /users/{user}/actions/grant": {"role": "viewer", "tenant": "red"},
    "POST /users/{user}/actions/revoke": {"tenant": "red"},
    "POST /service-accounts/{service_account}/actions/grant": {"role": "viewer", "tenant": "red"},
    "POST /service-accounts/{service_account}/actions/revoke": {"tenant": "red"},
    "POST /service-accounts/{service_account}/actions/trust": {
        "provider": "company",
        "claims": {"sub": "job"},
    },
    "POST /service-accounts/{service_account}/actions/untrust": {"provider": "company"},
    "POST /identity-providers": {"name": "new", "issuer": ISSUER},
    "POST /identity-providers/{identity_provider}/actions/grant": {
        "group": "ops",
        "role": "viewer",
        "tenant": "red",
    },
    "POST /identity-providers/{identity_provider}/actions/revoke": {
        "group": "viewer",
        "tenant": "red",
    },
    "POST /users/{user}/actions/set-password": {"password": "correct horse battery staple"},
    "PUT /shares/{kind}/{name}": {"tenants": ["red"]},
    "POST /nodes/{node}/actions/adopt": {"domain": "old"},
    "PUT /nodes/{node}/power": {"devices": [{"agent": "fence_ipmilan", "address": "10.0.0.9"}]},
}
# Parts of paths that name something of one tenant.
OWNED = (
    "vm",
    "backup",
    "image",
    "network",
    "volume",
    "template",
    "ssh_key",
    "standby",
    "operation",
    "service_account",
    "api_key",
)

# The roles of the users who send the requests, and the ranks of these roles.
USERS: dict[str, dict[str, Role]] = {
    "guest": {},
    "viewer": {"red": Role.VIEWER},
    "operator": {"red": Role.OPERATOR},
    "tenant-admin": {"red": Role.TENANT_ADMIN},
    "cell-viewer": {WHOLE_CLUSTER: Role.VIEWER},
    "cell-operator": {WHOLE_CLUSTER: Role.OPERATOR},
    "cluster-admin": {WHOLE_CLUSTER: Role.CLUSTER_ADMIN},
    # The role in the tenant adds to the one in the cluster, and changes nothing of the cell.
    "both": {WHOLE_CLUSTER: Role.VIEWER, "red": Role.OPERATOR},
}
OF_TENANT = ("viewer", "operator", "tenant-admin")
RANKS = {
    Role.VIEWER: VIEWER,
    Role.OPERATOR: OPERATOR,
    Role.TENANT_ADMIN: ADMIN,
    Role.CLUSTER_ADMIN: ADMIN,
}


def rule_of(route: Route) -> Needs:
    name = name_of(route)
    rules = RULES if route.path.startswith(BASE) else RULES_AT_ROOT
    assert name in rules, f"add {name} to RULES in tests/unit/authorization_rules.py"
    return rules[name]


def name_of(route: Route) -> str:
    return f"{route.method} {route.path.removeprefix(BASE)}"


def may(user: str, rule: Needs) -> bool:
    roles = USERS[user]
    in_cluster = RANKS.get(roles.get(WHOLE_CLUSTER, Role.UNKNOWN), EVERYONE)
    in_tenant = RANKS.get(roles.get("red", Role.UNKNOWN), EVERYONE)
    return in_cluster >= rule.in_cluster or in_tenant >= rule.in_tenant
