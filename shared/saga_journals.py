"""Lists the journals of all sagas: what an operation records of its decisions."""

from __future__ import annotations

from shared.backup_work import BackupJournal, RestoreJournal, VerifyJournal
from shared.clones import CloneJournal
from shared.disk_moves import DiskMoveJournal
from shared.fencing import FenceJournal
from shared.import_work import WayBackJournal
from shared.migration import DrainJournal, MigrationJournal
from shared.node_power import PowerTestJournal
from shared.rebalancing import RebalanceJournal
from shared.selftests import SelftestJournal
from shared.standby_starts import StandbyJournal

Journal = (
    MigrationJournal
    | DrainJournal
    | FenceJournal
    | PowerTestJournal
    | BackupJournal
    | RestoreJournal
    | DiskMoveJournal
    | VerifyJournal
    | CloneJournal
    | StandbyJournal
    | WayBackJournal
    | RebalanceJournal
    | SelftestJournal
)
