"""Changes an image's record: creates, fills, copies among replicas, deletes.

The content is on the replicas' disks, and each replica reports its own. An image can be used once a
majority has it; an operation is open on it until then.

An update imports the newer build as another image. VMs refer to images by id, so the two only have
to change their names, in the transaction that makes the newer one ready.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import end_operation
from controlplane.commands.resources.image_builds import (
    STEM_MAX,
    check_same_kind,
    old_build,
    outgrown_templates,
)
from controlplane.commands.resources.kept_images import keep_if_needed
from controlplane.commands.resources.shares import forget_share
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import (
    HARDWARE_LEVEL,
    IMAGES_LEVEL,
    REVIEW_LEVEL,
    TOPOLOGY_LEVEL,
    has_level,
    require_level,
)
from shared.derived.problems import problem
from shared.derived.states import OperationEvent
from shared.errors import ChecksumMismatch, Conflict, InUse, NameTaken, StateConflict
from shared.model import (
    Operation,
    OperationState,
    OperationStep,
    Problem,
    StepState,
    Vm,
)
from shared.parts.cluster.image_catalog import CatalogEntry
from shared.parts.containers import ContainerImage
from shared.records.cloud_init import SealedSeed
from shared.records.identity import Share
from shared.records.images import Image, ImageFormat, ImageState
from shared.records.templates import Template
from shared.records.vm_groups import VmGroup

IMPORT = "image.import"
UPLOAD = "image.upload"
KINDS = frozenset({IMPORT, UPLOAD})
# Steps of the operation: the content reaches the first replica, then the others.
RECEIVE, COPY = "receive", "copy"
# A page with all their records has 6 MB; a cluster usually has tens of images.
IMAGES_MAX = 10_000
# An upload may be continued the next day; no import takes longer.
DEADLINE = timedelta(days=1)
# A refused deletion names at most this many VMs that need the image.
NAMED_MAX = 3


class RegisterImage(Struct, frozen=True, kw_only=True, tag="register_image"):
    """Creates an image that waits for its content, and returns the id of its operation.

    With a ``source`` the replica ``importer`` fetches it. A failed image of the same name is
    replaced. An upload that ``replaces`` continues an unfinished one of that name. Raises what
    ``add_image`` raises, UpgradeUnfinished.
    """

    id: str
    name: str
    tenant: str
    source: str
    importer: str
    sha256: str
    catalog: CatalogEntry | None = None
    login: SealedSeed | None = None
    replaces: bool = False
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, IMAGES_LEVEL, "an image")
        if self.catalog is not None:
            require_level(transaction, TOPOLOGY_LEVEL, "the image catalog")
        if self.replaces and not self.source and (resumed := self._resume(transaction)):
            return resumed
        image = Image(
            id=self.id,
            name=self.name,
            tenant=self.tenant,
            created_at=transaction.now,
            updated_at=transaction.now,
            state=ImageState.IMPORTING if self.source else ImageState.WAITING,
            source=self.source,
            importer=self.importer,
            sha256=self.sha256,
            catalog=self.catalog,
            login="" if self.login is None else self.login.id,
        )
        image = add_image(transaction, image, self.by, replaces=self.replaces)
        if self.login is not None:
            transaction.put(self.login)
        return _open(transaction, IMPORT if self.source else UPLOAD, image, self.by).id

    def _resume(self, transaction: Transaction) -> str:
        """Give an unfinished upload a new deadline, and return its operation's id, if any."""
        named = transaction.by_name(Image, self.name, self.tenant)
        image = named and (_next_build(transaction, named) or named)
        operation = image and _operation(transaction, image.id)
        if image is None or operation is None or image.state is not ImageState.WAITING:
            return ""
        now = transaction.now
        transaction.put(replace(operation, deadline_at=now + DEADLINE, updated_at=now))
        transaction.audit(UPLOAD, image.id, self.by, image.tenant)
        return operation.id


def add_image(transaction: Transaction, image: Image, by: Author, *, replaces: bool) -> Image:
    """Put a new image, and return it. Raises NameTaken, StateConflict, Conflict, ImageUnfit.

    With ``replaces``, it becomes the next build of the image that has its name, if there is one,
    and cancels an unfinished upload to that name.
    """
    existing = transaction.by_name(Image, image.name, image.tenant)
    if existing is not None and _gives_way(existing, replaces=replaces):
        remove_image(transaction, existing, by)
    elif existing is not None and replaces:
        require_level(transaction, REVIEW_LEVEL, "replacing an image")
        _prepare_build(transaction, existing, by)
        if image.from_vm is not None:
            check_same_kind(existing, ImageFormat.QCOW2)
        build = replace(image, name=_next_build_name(existing), replaces=existing.id)
        _copy_share(transaction, existing, build)
        return add_image(transaction, build, by, replaces=False)
    elif existing is not None:
        advice = "choose another name, or use --replace"
        if image.catalog and existing.catalog:
            advice = f"to get a newer build, run novacron image update {image.name}"
        raise NameTaken(f"the name {image.name!r} is taken by another image: {advice}")
    if transaction.count(Image) >= IMAGES_MAX:
        raise Conflict(f"the cluster has {IMAGES_MAX} images, the maximum: delete some first")
    transaction.put(image)
    transaction.event("image.created", image.id, by, tenant=image.tenant, name=image.name)
    return image


def _gives_way(image: Image, *, replaces: bool) -> bool:
    """Return whether a new image of the same name simply deletes this one, which is empty."""
    if image.state is ImageState.WAITING:
        return replaces and not image.protected
    return image.state is ImageState.FAILED and not has_content(image)


def _prepare_build(transaction: Transaction, current: Image, by: Author) -> None:
    """Cancel the unfinished upload of a next build. Raises StateConflict if none can begin."""
    build = _next_build(transaction, current)
    if build is not None and build.state is ImageState.WAITING:
        remove_image(transaction, build, by)
    if current.superseded:
        raise StateConflict(
            f"{current.name!r} is an old build: update the image that has replaced it"
        )
    if current.state in UNREADY or _next_build(transaction, current) is not None:
        raise StateConflict(
            f"{current.name!r} is already being imported or updated: see novacron op ls"
        )


class UpdateImage(Struct, frozen=True, kw_only=True, tag="update_image"):
    """Starts importing the latest build of an image as ``id``. Returns the id of the operation.

    Raises NotFound, StateConflict, and what RegisterImage raises.
    """

    id: str
    image_id: str
    catalog: CatalogEntry
    importer: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        current = transaction.resource(Image, self.image_id)
        _prepare_build(transaction, current, self.by)
        operation_id = RegisterImage(
            id=self.id,
            name=_next_build_name(current),
            tenant=current.tenant,
            source=self.catalog.url,
            importer=self.importer,
            sha256="",
            catalog=self.catalog,
            by=self.by,
        ).decide(transaction)
        # Until it has content, the new build holds the checksum that needs no download.
        checksum = current.checksum if current.state is ImageState.READY else ""
        build = transaction.resource(Image, self.id)
        transaction.put(replace(build, replaces=current.id, checksum=checksum))
        _copy_share(transaction, current, build)
        return operation_id


class SkipUpdate(Struct, frozen=True, kw_only=True, tag="skip_image_update"):
    """Ends an update that found no newer build. Returns ``image_id``, that of the unneeded image.

    Raises NotFound, StateConflict.
    """

    image_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        build = transaction.resource(Image, self.image_id)
        if has_content(build):
            raise StateConflict(f"{build.name!r} already has its content")
        current = transaction.find(Image, build.replaces)
        if current is not None and current.catalog != build.catalog:
            transaction.put(replace(current, catalog=build.catalog, updated_at=transaction.now))
        operation = _operation(transaction, build.id)
        if operation is not None:
            notes = ("the published checksum is unchanged, so nothing was downloaded",)
            ended = replace(operation, steps=(), phase="", notes=notes)
            end_operation(transaction, ended, OperationEvent.SUCCEEDED)
        remove_image(transaction, build, self.by)
        return build.id


def _next_build_name(image: Image) -> str:
    return f"{image.name[:STEM_MAX]}.updating"


def _next_build(transaction: Transaction, image: Image) -> Image | None:
    """Return the image that an update in progress imports."""
    build = transaction.by_name(Image, _next_build_name(image), image.tenant)
    return build if build is not None and build.replaces == image.id else None


def _take_over_name(transaction: Transaction, build: Image, by: Author) -> Image:
    """Rename the image that a build replaces; return the build with its name and settings."""
    old = transaction.resource(Image, build.replaces)
    transaction.put(renamed := old_build(transaction, old))
    name = renamed.name
    _copy_share(transaction, old, build)
    transaction.event("image.updated", old.id, by, tenant=old.tenant, name=old.name, old_build=name)
    first = old.first_build or old.id
    return replace(build, name=old.name, protected=old.protected, replaces="", first_build=first)


def _copy_share(transaction: Transaction, old: Image, build: Image) -> None:
    share = transaction.find(Share, old.id)
    if share is None:
        forget_share(transaction, build.id)
    else:
        transaction.put(replace(share, id=build.id))


class StoreContent(Struct, frozen=True, kw_only=True, tag="store_content"):
    """Records that a replica has received and checked an image's content.

    Returns the id of the operation that ends once a majority has it. Raises NotFound, StateConflict
    when the image has another content already, ChecksumMismatch, ImageUnfit.
    """

    image_id: str
    replica: str
    format: ImageFormat
    size_bytes: int
    virtual_bytes: int
    sha256: str
    segments_sha256: str
    checksum: str = ""
    container: ContainerImage | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        image = transaction.resource(Image, self.image_id)
        if image.sha256 and image.sha256 != self.sha256:
            raise ChecksumMismatch(
                f"the content of {image.name!r} has SHA-256 {self.sha256}, not {image.sha256} as "
                "expected: check the file and the expected value"
            )
        if has_content(image) and image.state is not ImageState.FAILED:
            raise StateConflict(f"{image.name!r} already has its content")
        if self.container is not None:
            require_level(transaction, TOPOLOGY_LEVEL, "container images")
        if has_content(image) and image.segments_sha256 != self.segments_sha256:
            raise ChecksumMismatch(
                f"the archive converts to another disk than {image.name!r} had: upload it under a "
                "new name"
            )
        notes = self._check_build(transaction, image)
        transaction.put(
            replace(
                _without_login(transaction, image),
                # A lost content that is uploaded again still has its VM's identity.
                from_vm=image.from_vm if has_content(image) else None,
                container=self.container,
                updated_at=transaction.now,
                state=ImageState.IMPORTING,
                importer="",
                format=_known_format(transaction, self.format),
                size_bytes=self.size_bytes,
                virtual_bytes=self.virtual_bytes,
                sha256=self.sha256,
                segments_sha256=self.segments_sha256,
                checksum=self.checksum or image.checksum,
                replicas=(self.replica,),
                fault=None,
            )
        )
        operation = _operation(transaction, image.id) or _open(transaction, UPLOAD, image, self.by)
        received = OperationStep(name=RECEIVE, state=StepState.DONE, at=transaction.now)
        copying = OperationStep(name=COPY, state=StepState.RUNNING, at=transaction.now)
        notes = (*operation.notes, *notes)
        operation = replace(operation, steps=(received, copying), phase=COPY, notes=notes)
        transaction.put(replace(operation, updated_at=transaction.now))
        return operation.id

    def _check_build(self, transaction: Transaction, image: Image) -> tuple[str, ...]:
        """Return the warnings about a content that replaces another. Raises ImageUnfit."""
        old = transaction.find(Image, image.replaces)
        if old is None:
            return ()
        check_same_kind(old, self.format)
        templates = transaction.all_of(Template)
        return outgrown_templates(templates, old.tenant, old.name, self.virtual_bytes)


def _without_login(transaction: Transaction, image: Image) -> Image:
    if transaction.find(SealedSeed, image.login) is not None:
        transaction.delete(SealedSeed, image.login)
    return replace(image, login="")


def _known_format(transaction: Transaction, found: ImageFormat) -> ImageFormat:
    """Return the format to record; releases before 0.5 do not know CDs."""
    is_unknown = found is ImageFormat.ISO and not has_level(transaction, HARDWARE_LEVEL)
    return ImageFormat.RAW if is_unknown else found


class NoteCopy(Struct, frozen=True, kw_only=True, tag="note_copy"):
    """Records that a replica has, or has lost, the content of an image. Returns the image's id.

    ``segments_sha256`` identifies the content. An image that no replica has any more has failed,
    until a replica comes back with it. Raises NotFound, StateConflict for another content.
    """

    image_id: str
    replica: str
    segments_sha256: str
    is_here: bool

    def decide(self, transaction: Transaction) -> str:
        image = transaction.resource(Image, self.image_id)
        if image.segments_sha256 != self.segments_sha256:
            raise StateConflict(f"{image.name!r} has different content than this replica's copy")
        others = tuple(replica for replica in image.replicas if replica != self.replica)
        replicas = tuple(sorted((*others, self.replica))) if self.is_here else others
        if replicas == image.replicas:
            return image.id
        changed = replace(image, replicas=replicas, updated_at=transaction.now)
        if not replicas:
            why = problem(
                "content_lost",
                "no replica has the image's content any more: upload the same file again",
            )
            give_up(transaction, changed, why)
        elif image.state is ImageState.FAILED:
            transaction.put(replace(changed, state=ImageState.IMPORTING, fault=None))
        else:
            transaction.put(changed)
        return image.id


class FailImage(Struct, frozen=True, kw_only=True, tag="fail_image"):
    """Ends the wait for an image's content, with the reason. Returns the image's id.

    ``importer`` is the replica that failed to fetch it; another one may be fetching it meanwhile.
    Raises NotFound, StateConflict.
    """

    image_id: str
    importer: str
    fault: Problem

    def decide(self, transaction: Transaction) -> str:
        image = transaction.resource(Image, self.image_id)
        if image.state not in UNREADY or image.importer != self.importer:
            raise StateConflict(f"{image.name!r} is no longer being imported by {self.importer}")
        give_up(transaction, image, self.fault)
        return image.id


class ReassignImport(Struct, frozen=True, kw_only=True):
    """Lets another replica fetch an image. Raises NotFound, StateConflict."""

    image_id: str
    before: str
    importer: str

    def decide(self, transaction: Transaction) -> None:
        image = transaction.resource(Image, self.image_id)
        if image.state is not ImageState.IMPORTING or image.importer != self.before:
            raise StateConflict(f"{image.name!r} is no longer being imported by {self.before}")
        transaction.put(replace(image, importer=self.importer, updated_at=transaction.now))


class ReleaseImage(Struct, frozen=True, kw_only=True):
    """Releases an image once a majority of the replicas has it. Raises NotFound, StateConflict."""

    image_id: str
    by: Author

    def decide(self, transaction: Transaction) -> None:
        image = transaction.resource(Image, self.image_id)
        if image.state is not ImageState.IMPORTING or not has_content(image):
            raise StateConflict(f"{image.name!r} is {image.state.value}")
        if image.replaces:
            image = _take_over_name(transaction, image, self.by)
        transaction.put(replace(image, state=ImageState.READY, updated_at=transaction.now))
        transaction.event("image.ready", image.id, self.by, tenant=image.tenant, name=image.name)
        operation = _operation(transaction, image.id)
        if operation is not None:
            steps = tuple(
                replace(
                    step,
                    state=StepState.DONE,
                    at=step.at if step.name == RECEIVE else transaction.now,
                )
                for step in operation.steps
            )
            end_operation(
                transaction, replace(operation, steps=steps, phase=""), OperationEvent.SUCCEEDED
            )


class ProtectImage(Struct, frozen=True, kw_only=True, tag="protect_image"):
    """Protects an image from deletion, or ends that. Returns its id. Raises NotFound."""

    image_id: str
    protected: bool
    by: Author

    def decide(self, transaction: Transaction) -> str:
        image = transaction.resource(Image, self.image_id)
        if image.protected is not self.protected:
            transaction.put(replace(image, protected=self.protected, updated_at=transaction.now))
            action = "image.protect" if self.protected else "image.unprotect"
            transaction.audit(action, image.id, self.by, image.tenant)
        return image.id


class RecordDownload(Struct, frozen=True, kw_only=True, tag="record_image_download"):
    """Audits that somebody begins to read an image's content. Raises NotFound."""

    image_id: str
    by: Author

    def decide(self, transaction: Transaction) -> None:
        image = transaction.resource(Image, self.image_id)
        transaction.audit("image.download", image.id, self.by, image.tenant)


class DeleteImage(Struct, frozen=True, kw_only=True, tag="delete_image"):
    """Deletes an image; its content goes once no deleted VM needs it. Returns its id.

    Raises NotFound, InUse while a VM has a disk created from it or a VM group needs it,
    StateConflict when it is protected.
    """

    image_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        image = transaction.resource(Image, self.image_id)
        if image.protected:
            raise StateConflict(
                f"{image.name!r} is protected from deletion: unprotect it first (novacron image "
                f"unprotect {image.name})"
            )
        users = list(transaction.vms_of_image(image.id))
        if users:
            raise InUse(f"{image.name!r} is used by disks or CD drives of {_named(image, users)}")
        for group in transaction.all_of(VmGroup):
            if image.id in group.current.images:
                user = repr(group.name) if group.tenant == image.tenant else "of another tenant"
                raise InUse(f"the VM group {user} creates its members from {image.name!r}")
        transaction.audit("image.delete", image.id, self.by, image.tenant)
        if (build := _next_build(transaction, image)) is not None:
            remove_image(transaction, build, self.by)
        keep_if_needed(transaction, image)
        remove_image(transaction, image, self.by)
        return image.id


def _named(image: Image, users: list[Vm]) -> str:
    """Return what a message calls the VMs that use an image; its owner knows only the own ones."""
    own = sorted(vm.name for vm in users if vm.tenant == image.tenant)
    listed = ", ".join(own[:NAMED_MAX])
    if len(own) > NAMED_MAX:
        listed += f" and {len(own) - NAMED_MAX} more"
    others = len(users) - len(own)
    if not others:
        return listed
    foreign = f"{others} VMs of other tenants" if others > 1 else "a VM of another tenant"
    return f"{listed} and {foreign}" if listed else foreign


UNREADY = frozenset({ImageState.WAITING, ImageState.IMPORTING})


def has_content(image: Image) -> bool:
    """Return whether the image's content is known; a replica then has it, or had it."""
    return image.segments_sha256 != ""


def is_on_majority(image: Image, registered: Collection[str]) -> bool:
    """Return whether a majority of the ``registered`` replicas has the image's content."""
    holders = sum(replica in registered for replica in image.replicas)
    return has_content(image) and 2 * holders > len(registered)


def give_up(transaction: Transaction, image: Image, fault: Problem) -> None:
    """Mark an image as failed, and end its open operation.

    A failed update or download from the catalog leaves no image: its operation has the reason.
    """
    image = _without_login(transaction, image)
    transaction.put(
        replace(
            image, state=ImageState.FAILED, importer="", fault=fault, updated_at=transaction.now
        )
    )
    transaction.event(
        "image.failed",
        image.id,
        Author("leader"),
        tenant=image.tenant,
        name=image.name,
        reason=fault.code,
    )
    operation = _operation(transaction, image.id)
    if operation is not None:
        end_operation(transaction, operation, OperationEvent.FAILED, fault)
    if image.replaces or (image.catalog is not None and not has_content(image)):
        remove_image(transaction, image, Author("leader"))


def remove_image(transaction: Transaction, image: Image, by: Author) -> None:
    """Delete an image without any check, and cancel its upload or import."""
    operation = _operation(transaction, image.id)
    if operation is not None:
        fault = problem("superseded", "the image was deleted")
        end_operation(transaction, operation, OperationEvent.CANCELLED, fault)
    transaction.delete(Image, _without_login(transaction, image).id)
    forget_share(transaction, image.id)
    transaction.event("image.deleted", image.id, by, tenant=image.tenant, name=image.name)


def _operation(transaction: Transaction, image_id: str) -> Operation | None:
    return next(
        (operation for operation in transaction.operations_on(image_id) if operation.kind in KINDS),
        None,
    )


def _open(transaction: Transaction, kind: str, image: Image, by: Author) -> Operation:
    operation = Operation(
        id=transaction.new_id("op"),
        kind=kind,
        target=image.id,
        tenant=image.tenant,
        state=OperationState.RUNNING,
        phase=RECEIVE,
        steps=(
            OperationStep(name=RECEIVE, state=StepState.RUNNING, at=transaction.now),
            OperationStep(name=COPY),
        ),
        by=by.principal,
        created_at=transaction.now,
        updated_at=transaction.now,
        deadline_at=transaction.now + DEADLINE,
        trace=by.trace,
    )
    transaction.put(operation)
    transaction.audit(kind, image.id, by, image.tenant)
    return operation
