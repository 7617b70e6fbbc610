"""Lists the sagas of the core; ``feature_loader.py`` adds those of features."""

from __future__ import annotations

from controlplane.sagas.clone import CLONING
from controlplane.sagas.context import Saga
from controlplane.sagas.drain import DRAINING
from controlplane.sagas.fence import FENCING
from controlplane.sagas.migrate import MIGRATION
from controlplane.sagas.move_disk import MOVING_DISK
from controlplane.sagas.power_trial import POWER_TESTING
from controlplane.sagas.revert import REVERTING
from controlplane.sagas.stopped_moves import STOPPED_MIGRATION, is_stopped_move

CORE_SAGAS: tuple[Saga, ...] = (
    MIGRATION.with_variant(is_stopped_move, STOPPED_MIGRATION),
    MOVING_DISK,
    DRAINING,
    FENCING,
    POWER_TESTING,
    CLONING,
    REVERTING,
)
