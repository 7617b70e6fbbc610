"""Says which workload uses each installed feature in the random clusters, or why none does."""

from __future__ import annotations

from tests.sim.encryption.workload import Encryption
from tests.sim.workloads.automation import Automation
from tests.sim.workloads.backups import Backups
from tests.sim.workloads.browsing.files import BackupFiles
from tests.sim.workloads.exports import Exports
from tests.sim.workloads.imports import Imports
from tests.sim.workloads.ledger import DiskTrouble
from tests.sim.workloads.overlays import Overlays
from tests.sim.workloads.rebalances import Rebalances
from tests.sim.workloads.routers import Routers
from tests.sim.workloads.sign_ons import SignOns
from tests.sim.workloads.standbys import Standbys
from tests.sim.workloads.undeletes import Undeletes

WORKLOADS: dict[str, type] = {
    "alerts": Automation,
    "backup_files": BackupFiles,
    "backups": Backups,  # Their copies in buckets have seeds of their own: tests/sim/bucket.
    "clouds": Automation,
    "costs": Automation,
    "encryption": Encryption,
    "expiry": Automation,
    "exports": Exports,
    "forecast": Automation,
    "imports": Imports,
    "ledger": DiskTrouble,
    "ovn": Overlays,
    "policies": Automation,
    "rebalance": Rebalances,
    "recommendations": Automation,
    "routers": Routers,
    "schedules": Automation,
    "security_groups": Automation,
    "selftest": Automation,
    "sign_on": SignOns,
    "standbys": Standbys,
    "undelete": Undeletes,
    "vm_groups": Automation,
}

WITHOUT_WORKLOAD: dict[str, str] = {
    "certificate": "It changes only the API's TLS listener, and simulated clients use no TLS.",
    "cloud_moves": "Its users follow one guest's data: tests/sim/cloud_moves has its own seeds.",
    "federation": "It needs several clusters: tests/sim/federation has its own seeds.",
    "maintenance": "Its reboots would change every seed: tests/sim/maintenance/storm.py has Rolls.",
    "peers": "It needs two clusters: tests/sim/peers has its own seeds.",
    "recovery": "It needs two clusters: tests/sim/recovery has its own seeds.",
    "pool_loss": "No random pool stalls: tests/sim/watchdog/test_pool_loss.py has its stories.",
    "relations": "It changes no record, and has no loop.",
    "loss": "It changes no record: tests/sim/loss has its own seeds.",
    "traces": "It changes no record, and only exports to a collector, which is not simulated.",
    "watchdog": "It resets nodes, which would change every seed: tests/sim/watchdog has its own.",
    "webhooks": (
        "Its receivers are away for days, which would expire all else: "
        "tests/sim/features/test_webhook_storm.py adds it to seeds of its own."
    ),
}
