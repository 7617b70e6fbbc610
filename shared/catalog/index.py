"""Lists the modules of the catalog. A feature's module has the name of the feature."""

from shared.catalog import (
    alerts,
    backups,
    certificate,
    clouds,
    cluster,
    costs,
    encryption,
    expiry,
    exports,
    federation,
    forecast,
    health,
    identity,
    imports,
    library,
    nodes,
    ovn,
    policies,
    pools,
    rebalance,
    recommendations,
    routers,
    schedules,
    security_groups,
    selftest,
    sign_on,
    standbys,
    undelete,
    vm_groups,
    vms,
    webhooks,
)
from shared.catalog.fencing import watchdog
from shared.catalog.hosts import maintenance
from shared.catalog.peering import cloud_moves, peers, recovery
from shared.catalog.tables import Catalog

# Their resource kinds are in this order in the enums of the API: add a new module at the end.
MODULES = (
    *(library, identity, sign_on, vms, nodes, cluster, health, alerts, backups, standbys),
    *(imports, costs, webhooks, security_groups, routers, vm_groups, schedules, pools),
    *(federation, clouds, policies, ovn, certificate, expiry, forecast, rebalance),
    *(recommendations, selftest, undelete, exports, peers, recovery, watchdog, maintenance),
    *(encryption, cloud_moves),
)
CATALOG = Catalog({module.__name__.rpartition(".")[2]: module.ENTRIES for module in MODULES})
