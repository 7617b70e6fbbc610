"""Registers import sources, and imports of VMs from them."""

from __future__ import annotations

from controlplane.feature import Feature
from controlplane.features.imports.checks import check_imports
from controlplane.features.imports.reconcilers import WatchOldGuests
from controlplane.features.imports.routes import ROUTES
from controlplane.features.imports.sagas.copy import COPYING
from controlplane.features.imports.sagas.rollback import ROLLING_BACK
from controlplane.features.imports.sagas.start import STARTING
from controlplane.features.imports.services.imports import IMPORTS
from controlplane.features.imports.services.sources import IMPORT_SOURCES
from controlplane.services.extensions import Checks

FEATURE = Feature(
    name="imports",
    requires=("backups",),
    # Sources first: a repeated request finds its kind by the prefix of an id, such as "import-".
    kinds=(IMPORT_SOURCES, IMPORTS),
    routes=ROUTES,
    sagas=(COPYING, STARTING, ROLLING_BACK),
    checks=Checks(cluster=lambda context, _: check_imports(context.state)),
    on_term=lambda setup: setup.run_periodically(WatchOldGuests(setup.term)),
)
