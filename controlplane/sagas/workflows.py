"""Lists all workflows by the kind of their operation."""

from __future__ import annotations

from controlplane.features.backups.sagas.backup import BACKING_UP
from controlplane.features.backups.sagas.restore import RESTORING, RESTORING_VOLUME
from controlplane.features.backups.sagas.verify import VERIFYING
from controlplane.features.imports.sagas.copy import COPYING
from controlplane.features.imports.sagas.rollback import GOING_BACK
from controlplane.features.imports.sagas.start import STARTING
from controlplane.features.rebalance.sagas.rebalance import REBALANCING
from controlplane.features.selftest.sagas.selftest import SELFTESTING
from controlplane.features.standbys.sagas.start import STARTING_FROM_STANDBY
from controlplane.sagas.clone import CLONING
from controlplane.sagas.context import Saga
from controlplane.sagas.drain import DRAINING
from controlplane.sagas.fence import FENCING
from controlplane.sagas.migrate import MIGRATION
from controlplane.sagas.move_disk import MOVING_DISK
from controlplane.sagas.power_trial import POWER_TESTING
from controlplane.sagas.stopped_moves import STOPPED_MIGRATION, is_stopped_move

SAGAS: dict[str, Saga] = {
    saga.kind: saga
    for saga in (
        MIGRATION.with_variant(is_stopped_move, STOPPED_MIGRATION),
        *(MOVING_DISK, DRAINING, REBALANCING, FENCING, POWER_TESTING),
        *(BACKING_UP, RESTORING, RESTORING_VOLUME, VERIFYING),
        STARTING_FROM_STANDBY,
        CLONING,
        SELFTESTING,
        *(COPYING, STARTING, GOING_BACK),
    )
}
