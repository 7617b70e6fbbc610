"""Plans the copy and the start of a VM at an import source: all errors, capacity and times."""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import unquote, urlsplit

from msgspec import Struct
from msgspec.structs import replace

from controlplane.crypto.encryption import Encryptor, encrypt_tpm
from controlplane.features.imports.commands.copies import why_disk_in_use
from controlplane.features.imports.commands.status import (
    COPY,
    NOT_COPIED_WHILE_ON,
    has_locked_disks,
    series_of,
    why_already_imported,
    why_different_vm,
)
from controlplane.features.imports.schemas import ImportPlanView, ImportVerdict, NewImport
from controlplane.features.imports.services.blueprints import (
    ImportOptions,
    Translation,
    name_here,
    translate,
)
from controlplane.services.context import Context, Principal, Scope
from controlplane.services.placement.placement import hypothetical_vm, planned
from controlplane.services.placement.plans import planned_vm
from controlplane.services.schemas.requests import NewVm
from controlplane.state.cluster_state import ClusterState
from shared.derived.source_commands import to_stop
from shared.errors import FieldError
from shared.messages.source_vms import START_RISKS, FoundVm, OldPower, without_start_risks
from shared.model import Vm
from shared.parts.tpm import FirmwareState
from shared.records.backups import Backup, BackupMode, BackupTarget
from shared.records.clouds import Cloud
from shared.records.imports import Blueprint, Choices, Import, ImportSource, SourceKind
from shared.text.units import GIB, MIB

# Where no copy tells: a link of 1 Gbit/s, and disks that are read and compared at the source.
SENT_BYTES_PER_S = 100 * MIB
COMPARED_BYTES_PER_S = 400 * MIB
# For a guest to shut down and to boot.
RESTART_S = 30


class Planned(Struct, frozen=True):
    """The plan for people, and what is made by it; there is a ``blueprint`` without faults."""

    view: ImportPlanView
    options: ImportOptions
    blueprint: Blueprint | None
    firmware: FirmwareState

    def blueprint_to_store(self, encryptor: Encryptor | None) -> Blueprint | None:
        """Return the blueprint with the encrypted state of the VM's TPM."""
        if self.blueprint is None or not self.blueprint.spec.hardware.tpm:
            return self.blueprint
        return replace(self.blueprint, tpm_state=encrypt_tpm(encryptor, self.firmware.tpm))


def options_for(
    source: ImportSource, found: FoundVm, known: Import | None, new: NewImport, tenant: str
) -> ImportOptions:
    """Return what a request says, and for the rest what earlier ones said."""
    before = Choices() if known is None else known.choices
    given = {name: getattr(new.choices, name) for name in Choices.__struct_fields__}
    networks = {
        **(source.networks if known is None else _networks_of(known, found)),
        **new.networks,
    }
    return ImportOptions(
        name=new.name or (name_here(found.name) if known is None else known.name),
        tenant=tenant,
        pool=new.pool or (source.pool if known is None else known.pool),
        networks={there: here for there, here in networks.items() if here is not None},
        choices=replace(before, **{name: each for name, each in given.items() if each is not None}),
        ambiguous=frozenset(
            there
            for there, here in source.networks.items()
            if known is not None and here != there and there not in new.networks
        ),
    )


def _networks_of(record: Import, found: FoundVm) -> dict[str, str]:
    """Return the networks of an import's last copy, which other imports never change.

    A record without ``networks`` has them only in its spec, where each NIC is found by its MAC or
    else by its position. A network there whose NICs had different ones here is left out.
    """
    if record.networks:
        return record.networks
    own = record.blueprint.spec.nics
    keeps_positions = len(own) == len(found.nics)
    recorded = {nic.mac or number: nic.network for number, nic in enumerate(own)}
    had: dict[str, set[str]] = {}
    for number, nic in enumerate(found.nics):
        if (nic.mac or keeps_positions) and (here := recorded.get(nic.mac.lower() or number)):
            had.setdefault(nic.network, set()).add(here)
    return {there: here.pop() for there, here in had.items() if len(here) == 1}


def plan_vm(
    state: ClusterState,
    source: ImportSource,
    found: FoundVm,
    known: Import | None,
    options: ImportOptions,
    action: str = COPY,
) -> Planned:
    """Return the plan of a copy or a start, without a node."""
    if known is not None and (why := why_already_imported(state, known)):
        made = Translation(faults=(FieldError("/vm", "imported", why),))
        verdict = ImportVerdict.IMPORTED
    else:
        made = translate(state, without_start_risks(found), options)
        clashes = _of_imports(state, source, known, found, options.name)
        made = replace(made, faults=(*made.faults, *clashes))
        verdict = _verdict(made)
    view = ImportPlanView(
        action=action,
        key=found.key,
        old_name=found.name,
        name=options.name,
        tenant=options.tenant,
        kind=found.kind,
        power=found.guest.power,
        import_id=None if known is None else known.id,
        verdict=verdict,
        template=found.template,
        networks=made.networks,
        parts=made.parts,
        losses=made.losses,
        faults=made.faults,
        at_source=to_stop(source, found),
        path=found.path,
        notes=(*made.notes, *_rollback_warnings(source, found)),
    )
    if made.blueprint is not None:
        series = None if known is None else series_of(state, known)
        view = _measured(view, found, made.blueprint, () if series is None else series.backups)
        if source.kind is SourceKind.VSPHERE:
            view = _offline(view, source, found)
        if source.cloud_name:
            view = _from_cloud(view, tuple(_freed_originals(state, source, found)))
        view = _with_target_space(
            view, state.find(BackupTarget, source.target), is_first=series is None
        )
    return Planned(
        view, options, None if made.faults else made.blueprint, FirmwareState(tpm=found.tpm_state)
    )


async def with_node(
    context: Context, principal: Principal, view: ImportPlanView
) -> tuple[ImportPlanView, str]:
    """Return a plan with the node that its VM would get now, and else why it would get none."""
    if view.spec is None or view.faults:
        return view, ""
    owner = replace(principal, scope=Scope(tenant=view.tenant))
    vm = hypothetical_vm(context, owner, NewVm(name=view.name, spec=view.spec))
    placed = planned_vm(context, vm, view.action, await planned(context, principal, vm))
    why = "; ".join(reason.message for reason in placed.reasons)
    return replace(view, node_name=placed.target_name), why


def refused(view: ImportPlanView, *faults: FieldError) -> ImportPlanView:
    """Return a plan with further faults."""
    if not faults:
        return view
    verdict = ImportVerdict.IMPORTED if view.verdict is ImportVerdict.IMPORTED else None
    return replace(view, verdict=verdict or ImportVerdict.REFUSED, faults=(*view.faults, *faults))


def _verdict(made: Translation) -> ImportVerdict:
    if not made.faults:
        return ImportVerdict.LOSSES if made.losses else ImportVerdict.READY
    lacks_choices = all(fault.code == "missing" and fault.pointer != "/vm" for fault in made.faults)
    return ImportVerdict.UNDECIDED if lacks_choices else ImportVerdict.REFUSED


def _of_imports(
    state: ClusterState, source: ImportSource, known: Import | None, found: FoundVm, name: str
) -> Iterator[FieldError]:
    """Yield the faults of a VM that come from imports that there are."""
    if known is not None and (why := why_different_vm(known, found)):
        yield FieldError("/vm", "another_vm", why)
    imports = (stored.record for stored in state.all_of(Import))
    if why := why_disk_in_use(imports, source.id, found.key):
        yield FieldError("/vm", "duplicate", why)
    other = state.named(Import, name)
    if other is not None and (known is None or other.id != known.id):
        message = f"another import is called {name!r}: copy this VM under another name (--name)"
        yield FieldError("/name", "duplicate", message)


def _rollback_warnings(source: ImportSource, found: FoundVm) -> Iterator[str]:
    for obstacle in found.obstacles:
        if obstacle.code in START_RISKS:
            yield f"a rollback may be impossible, because {obstacle.message}"
    if source.kind is SourceKind.VSPHERE and found.guest.power is not OldPower.OFF:
        user = unquote(urlsplit(source.url).username or "")
        domain = user.partition("\\")[0] if "\\" in user else user.partition("@")[2]
        if domain.lower() not in ("", "vsphere.local", "localos"):
            yield (
                f"{user} is a domain user: if this VM is its domain controller or DNS server, the "
                "copy and the rollback cannot log in; import such a VM with a local user"
            )


def _measured(
    view: ImportPlanView, found: FoundVm, blueprint: Blueprint, copies: tuple[Backup, ...]
) -> ImportPlanView:
    """Return a plan with sizes and times; those of earlier copies tell best."""
    data = sum(
        disk.size_bytes if disk.used_bytes is None else disk.used_bytes for disk in found.disks
    )
    whole_s = data / SENT_BYTES_PER_S
    again_s = data / COMPARED_BYTES_PER_S
    if copies and copies[-1].mode is BackupMode.INCREMENTAL:
        again_s = copies[-1].took_s
    # A start before any copy has to bring everything.
    final_copy_s = again_s if copies or view.action == COPY else whole_s
    return replace(
        view,
        spec=blueprint.spec,
        size_gib=sum(disk.size_gib for disk in blueprint.spec.disks),
        copy_bytes=data,
        copy_s=round(again_s if copies else whole_s),
        down_s=round(RESTART_S + final_copy_s + whole_s),
        down_at_once_s=round(RESTART_S + final_copy_s),
    )


def _offline(view: ImportPlanView, source: ImportSource, found: FoundVm) -> ImportPlanView:
    """Return a plan for a source from which every copy reads whole disks, with the guest off."""
    speed = source.bytes_per_s or SENT_BYTES_PER_S
    copy_s, fetch_s = view.copy_bytes / speed, view.copy_bytes / SENT_BYTES_PER_S
    how = "as last measured at this source" if source.bytes_per_s else "until a copy is measured"
    notes = [f"the times assume {speed / MIB:.0f} MiB/s, {how}"]
    is_skipped = view.action == COPY and has_locked_disks(source, found.guest)
    return replace(
        view,
        copy_s=0 if is_skipped else round(copy_s),
        down_s=round(RESTART_S + copy_s + fetch_s),
        down_at_once_s=round(RESTART_S + copy_s),
        notes=(*view.notes, *[NOT_COPIED_WHILE_ON] * is_skipped, *notes),
    )


def _freed_originals(state: ClusterState, source: ImportSource, found: FoundVm) -> Iterator[str]:
    for vm in state.vms_at(state.id_by_name(Cloud, source.cloud_name) or ""):
        instance = vm.cloud if vm.cloud and vm.cloud.held and vm.cloud.id == found.key else None
        if instance is not None and (original := state.find(Vm, instance.original)):
            yield (
                f"this instance was moved from VM {original.name!r}, which was freed and may be "
                "running: the imported VM is a second copy of that guest, and has no rollback"
            )


def _from_cloud(view: ImportPlanView, warnings: tuple[str, ...]) -> ImportPlanView:
    """Return a plan for a cloud, where every copy reads all data of a new snapshot."""
    copy_s = view.copy_bytes / SENT_BYTES_PER_S
    notes = (
        f"each copy sends up to {view.copy_bytes / GIB:.0f} GiB out of the provider, which may "
        "bill them; import start copies everything again, after the shutdown",
        f"the times assume {SENT_BYTES_PER_S / MIB:.0f} MiB/s and full disks, and omit the wait "
        "for the provider's snapshot, which can take hours for a large disk",
        "imports from a cloud are a preview: they were tested only against emulators",
    )
    return replace(
        view,
        copy_s=round(copy_s),
        down_s=round(RESTART_S + 2 * copy_s),
        down_at_once_s=round(RESTART_S + copy_s),
        notes=(*warnings, *view.notes, *notes),
    )


def _with_target_space(
    view: ImportPlanView, target: BackupTarget | None, *, is_first: bool
) -> ImportPlanView:
    assert target is not None, "a target is deleted after its sources"
    view = replace(view, free_bytes=target.free_bytes)
    if is_first and target.free_bytes is not None and target.free_bytes < view.copy_bytes:
        note = (
            f"backup target {target.name!r} has only {target.free_bytes / GIB:.1f} GiB free: the "
            "copy fits only if its data compresses enough"
        )
        return replace(view, notes=(*view.notes, note))
    return view
