"""Lists all workflows by the kind of their operation."""

from __future__ import annotations

from controlplane.sagas.backup import BACKING_UP
from controlplane.sagas.clone import CLONING
from controlplane.sagas.context import Saga
from controlplane.sagas.drain import DRAINING
from controlplane.sagas.fence import FENCING
from controlplane.sagas.import_back import GOING_BACK
from controlplane.sagas.import_copy import COPYING
from controlplane.sagas.import_start import STARTING
from controlplane.sagas.migrate import MIGRATION
from controlplane.sagas.move_disk import MOVING_DISK
from controlplane.sagas.power_test import POWER_TESTING
from controlplane.sagas.rebalance import REBALANCING
from controlplane.sagas.restore import RESTORING, RESTORING_VOLUME
from controlplane.sagas.selftest import SELFTESTING
from controlplane.sagas.standby_start import STARTING_FROM_STANDBY
from controlplane.sagas.stopped_moves import STOPPED_MIGRATION, is_stopped_move
from controlplane.sagas.verify import VERIFYING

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
