"""Lists the journals of all sagas: what an operation records of its decisions."""

from __future__ import annotations

from shared.journals.backups import (
    BackupJournal,
    BrowseJournal,
    FetchJournal,
    RestoreJournal,
    VerifyJournal,
)
from shared.journals.clones import CloneJournal
from shared.journals.cloud_moves import CloudMoveJournal, CloudReturnJournal
from shared.journals.exports import ExportJournal
from shared.journals.fencing import FenceJournal, PoolFenceJournal
from shared.journals.imports import WayBackJournal
from shared.journals.migration import DrainJournal, MigrationJournal
from shared.journals.peers import PeerJournal
from shared.journals.rebalancing import RebalanceJournal
from shared.journals.recovery import RecoveryJournal
from shared.journals.reverts import RevertJournal
from shared.journals.selftests import SelftestJournal
from shared.journals.standby_starts import StandbyJournal
from shared.parts.disk_moves import DiskMoveJournal, EncryptJournal
from shared.parts.node_power import PowerTestJournal, WatchdogTestJournal

# The API's ``details`` of an operation. Generated clients refuse a kind that they do not know.
ShownJournal = (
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
Journal = (
    ShownJournal
    | RevertJournal
    | ExportJournal
    | PeerJournal
    | RecoveryJournal
    | PoolFenceJournal
    | WatchdogTestJournal
    | FetchJournal
    | BrowseJournal
    | EncryptJournal
    | CloudMoveJournal
    | CloudReturnJournal
)
