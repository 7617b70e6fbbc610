"""Describes imports of VMs from other platforms."""

from shared.catalog.alert_rule import MINUTE_S, AlertRule
from shared.catalog.entries import (
    CLUSTER_ADMINS,
    CLUSTER_OPERATORS,
    CLUSTER_VIEWERS,
    Audited,
    Figure,
    Page,
    Problem,
    Resource,
    Routine,
)
from shared.records.alerts import Severity
from shared.records.imports import Import, ImportSource

ENTRIES = (
    Resource("import-source", ImportSource, read=CLUSTER_VIEWERS, write=CLUSTER_ADMINS),
    Page("/imports?source={name}", of="import-source"),
    Routine("import_source.deleted", "was deleted", console="was removed"),
    Resource("import", Import, read=CLUSTER_VIEWERS, write=CLUSTER_OPERATORS, can_change=False),
    Page("/imports?import={name}", of="import"),
    Routine("import.deleted", "was deleted", console="has ended"),
    Routine("import.confirmed_off", "had its source VM confirmed off",
            console="had its source VM manually confirmed off"),
    Routine("import.copied", "was copied"),
    Problem("import.failed", "has failed", console="failed", cause="detail"),
    Problem("import.old_runs", "has a conflict: the source VM was started again"),
    Routine("import.old_stopped", "has stopped its source VM", console="stopped the source VM"),
    Routine("import.started", "was started", console="was cut over: the source VM must stay off"),
    Routine("import.went_back", "was rolled back to its source VM",
            console="was rolled back to the source VM"),
    Audited("import", "back confirm_off copy"),
    Audited("vm", "import"),
    Figure("novacron_import_old_guest_runs", ("import",),
           "1 if an old guest is running although another has taken over: the source VM of an "
           "import, or the instance of a VM that has returned from a cloud."),
    Figure("novacron_import_old_guest_unwatched", ("import",),
           "1 if the source of an import answers, but does not show whether its VM is running."),
    AlertRule(
        name="old_guest_runs",
        figure="novacron_import_old_guest_runs",
        by=("import",),
        severity=Severity.CRITICAL,
        summary="The old guest of {import} is running again",
    ),
    AlertRule(
        name="old_guest_unwatched",
        figure="novacron_import_old_guest_unwatched",
        by=("import",),
        for_s=10 * MINUTE_S,
        summary="It is unknown whether the source VM of import {import} is running",
    ),
)  # fmt: skip
