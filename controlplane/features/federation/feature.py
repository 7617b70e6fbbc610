"""Registers the federation."""

from __future__ import annotations

from functools import partial

from controlplane.api.other_cells import OtherCells
from controlplane.crypto.encryption import Encryptor
from controlplane.feature import Feature, ReplicaSetup, TermSetup
from controlplane.features.federation.assertions import AssertionCache
from controlplane.features.federation.checks import cell_figures, check_cells, pending_actions
from controlplane.features.federation.commands.labels import OWN_LABELS
from controlplane.features.federation.hub_key import hub_key, private_key, token_of, with_token
from controlplane.features.federation.index.slot import IndexSlot
from controlplane.features.federation.reconcilers.directory import DirectoryChanges, keep_cells
from controlplane.features.federation.reconcilers.index_job import keep_index
from controlplane.features.federation.routes import cells, global_lists, global_vms
from controlplane.features.federation.routes.routing import CellRouter
from controlplane.features.federation.services.cells import CELLS
from controlplane.features.federation.services.labels import labels_view
from controlplane.features.federation.services.membership import MembershipCache, membership_view
from controlplane.features.federation.services.sights import SightCache
from controlplane.ports.registry import Ports
from controlplane.reconcilers.identity.reencryption import Secrets
from controlplane.services.extensions import Checks, RepeatedResult
from shared.records.federation import MEMBERSHIP, Cell, HubKey


def _reencrypt_key(encryptor: Encryptor, key: HubKey) -> HubKey:
    return hub_key(encryptor, private_key(encryptor, key))


def _reencrypt_token(encryptor: Encryptor, cell: Cell) -> Cell:
    return with_token(encryptor, cell, token_of(encryptor, cell))


def _defaults(ports: Ports) -> None:
    ports[MembershipCache] = MembershipCache()
    ports[DirectoryChanges] = DirectoryChanges()
    ports[AssertionCache] = AssertionCache()
    ports[IndexSlot] = IndexSlot()
    ports[SightCache] = SightCache()
    ports[OtherCells] = CellRouter()


def _on_replica(setup: ReplicaSetup) -> None:
    setup.figures.append(partial(cell_figures, setup.state))
    setup.state.observe(setup.ports[DirectoryChanges].observe)
    if (slot := setup.ports[IndexSlot]).path is not None:
        setup.jobs.append(partial(keep_index, setup.state, slot, setup.context))


def _on_term(setup: TermSetup) -> None:
    replica, term = setup.replica, setup.term
    changes = term.ports[DirectoryChanges]
    keeping = keep_cells(replica.state, replica.context, term.applier.submit, changes)
    setup.tasks.create_task(keeping)


FEATURE = Feature(
    name="federation",
    requires=("alerts",),
    kinds=(CELLS,),
    routes=(
        *cells.ROUTES,
        *global_lists.ROUTES,
        global_vms.CREATE,
    ),
    secrets=(
        Secrets(HubKey, lambda key: (key.key_id,), _reencrypt_key),
        Secrets(Cell, lambda cell: (cell.key_id,) if cell.secret else (), _reencrypt_token),
    ),
    checks=Checks(cluster=check_cells),
    pending=pending_actions,
    results=(
        RepeatedResult((MEMBERSHIP,), membership_view),
        RepeatedResult((OWN_LABELS,), labels_view),
    ),
    defaults=_defaults,
    on_term=_on_term,
    on_replica=_on_replica,
)
