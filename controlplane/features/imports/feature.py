"""Registers import sources, and imports of VMs from them."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.crypto.encryption import Encryptor, decrypt_tpm, encrypt_tpm
from controlplane.feature import Feature
from controlplane.features.imports.checks import check_imports
from controlplane.features.imports.reconcilers.old_guests import WatchOldGuests
from controlplane.features.imports.routes import ROUTES
from controlplane.features.imports.sagas.copy import COPYING
from controlplane.features.imports.sagas.rollback import ROLLING_BACK
from controlplane.features.imports.sagas.start import STARTING
from controlplane.features.imports.services.imports import IMPORTS
from controlplane.features.imports.services.sources import IMPORT_SOURCES
from controlplane.reconcilers.identity.reencryption import Secrets
from controlplane.services.extensions import Checks
from shared.records.imports import Import


def _key_ids(record: Import) -> tuple[str, ...]:
    state = record.blueprint.tpm_state
    return () if state is None else (state.key_id,)


def _reencrypt(encryptor: Encryptor, record: Import) -> Import:
    assert record.blueprint.tpm_state is not None, "it has a key"
    state = encrypt_tpm(encryptor, decrypt_tpm(encryptor, record.blueprint.tpm_state))
    return replace(record, blueprint=replace(record.blueprint, tpm_state=state))


FEATURE = Feature(
    name="imports",
    secrets=(Secrets(Import, _key_ids, _reencrypt),),
    requires=("backups", "clouds"),
    # Sources first: a repeated request finds its kind by the prefix of an id, such as "import-".
    kinds=(IMPORT_SOURCES, IMPORTS),
    routes=ROUTES,
    sagas=(COPYING, STARTING, ROLLING_BACK),
    checks=Checks(cluster=lambda context, _: check_imports(context.state)),
    on_term=lambda setup: setup.run_once_used((Import,), WatchOldGuests(setup.term)),
)
