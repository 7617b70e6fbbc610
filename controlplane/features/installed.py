"""Lists the features of the control plane. Their loops start in this order."""

from __future__ import annotations

from controlplane.feature import Feature
from controlplane.features.alerts.feature import FEATURE as ALERTS
from controlplane.features.backups.feature import FEATURE as BACKUPS
from controlplane.features.certificate.feature import FEATURE as CERTIFICATE
from controlplane.features.clouds.feature import FEATURE as CLOUDS
from controlplane.features.costs.feature import FEATURE as COSTS
from controlplane.features.expiry.feature import FEATURE as EXPIRY
from controlplane.features.federation.feature import FEATURE as FEDERATION
from controlplane.features.forecast.feature import FEATURE as FORECAST
from controlplane.features.imports.feature import FEATURE as IMPORTS
from controlplane.features.ledger.feature import FEATURE as LEDGER
from controlplane.features.ovn.feature import FEATURE as OVN
from controlplane.features.policies.feature import FEATURE as POLICIES
from controlplane.features.rebalance.feature import FEATURE as REBALANCE
from controlplane.features.recommendations.feature import FEATURE as RECOMMENDATIONS
from controlplane.features.routers.feature import FEATURE as ROUTERS
from controlplane.features.schedules.feature import FEATURE as SCHEDULES
from controlplane.features.security_groups.feature import FEATURE as SECURITY_GROUPS
from controlplane.features.selftest.feature import FEATURE as SELFTEST
from controlplane.features.sign_on.feature import FEATURE as SIGN_ON
from controlplane.features.standbys.feature import FEATURE as STANDBYS
from controlplane.features.traces.feature import FEATURE as TRACES
from controlplane.features.vm_groups.feature import FEATURE as VM_GROUPS
from controlplane.features.webhooks.feature import FEATURE as WEBHOOKS

FEATURES: tuple[Feature, ...] = (
    LEDGER,
    OVN,
    ALERTS,
    WEBHOOKS,
    BACKUPS,
    STANDBYS,
    IMPORTS,
    COSTS,
    FORECAST,
    REBALANCE,
    RECOMMENDATIONS,
    SIGN_ON,
    SELFTEST,
    EXPIRY,
    CERTIFICATE,
    SECURITY_GROUPS,
    ROUTERS,
    VM_GROUPS,
    SCHEDULES,
    TRACES,
    FEDERATION,
    CLOUDS,
    POLICIES,
)
