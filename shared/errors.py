"""Defines every error of NovaCron, in one tree.

A class has a stable ``code``, an HTTP status, and says whether the same call may succeed later.
Raise with context, ``from`` the cause; the loop that handles an error logs it, once.

    NovacronError
    ├── MalformedRequest          400  the body does not have the route's format
    ├── ValidationFailed          422  every field error at once, with pointers
    ├── RuleViolated              422  every admission rule that refuses the change
    ├── Unauthenticated           401
    │   ├── SecondFactorNeeded         the password is right, a one-time password is missing
    │   ├── WrongPassword              as a directory says
    │   └── SignOnRefused              by an identity provider, or for lack of a role
    ├── TooManyAttempts           429  to log in: later attempts may succeed
    ├── TooManyRequests           429  the sender is over its limit: retry later
    ├── Forbidden                 403
    ├── NotFound                  404
    │   ├── UnknownCell                no such cell, or the sender has no role in it
    │   └── DeletedSince               the change was made, and its object was deleted later
    ├── MethodNotAllowed          405
    ├── PayloadTooLarge           413
    ├── Conflict                  409
    │   ├── NameTaken
    │   ├── StateConflict              the action does not fit the object's state
    │   ├── IllegalTransition          a table of states.py has no such row
    │   ├── ChangeTooLarge             more writes than one transaction may hold
    │   ├── SignOnPending              nobody has confirmed a device's code yet; also SlowDown
    │   ├── InUse                      another object needs it
    │   ├── CellTooOld                 another cell's release lacks what was asked
    │   ├── CellRefused                another cell does not accept the hub's assertion
    │   ├── CloudRefused               a cloud provider has rejected the request
    │   ├── UnsupportedAtCloud         only VMs on the cluster's own nodes can do that
    │   ├── QuotaExceeded              the tenant would use, or spend, more than it may
    │   └── UpgradeUnfinished          it needs a schema level that the cluster has not reached
    ├── UpgradeBlocked            409  lists the replicas and agents of an older release
    ├── RestoreRefused            409  lists the reasons against restoring the backup
    ├── RevertRefused             409  lists the reasons against a revert with a restart
    ├── CursorExpired             410  the list's revision is too old: start again
    ├── HistoryGone               410  later events are missing here: list again
    ├── PreconditionFailed        412  the object is not the one that If-Match names
    ├── UnsupportedMediaType      415
    ├── IdempotencyKeyReused      422  the key was used for another request
    ├── ImageUnfit                422  the content is not a usable disk image
    ├── ChecksumMismatch          422  the content has another SHA-256 than expected
    ├── SourceRefused             422  images may not be fetched from this URL
    ├── SourceFailed              422  the image's URL did not deliver it
    ├── ProviderFailed            422  an identity provider is away, slow or wrong
    ├── Unavailable               503  retry later; nothing was changed
    │   ├── NoLeader
    │   ├── LeadershipLost
    │   ├── ReleaseTooOld              the cluster's schema level is above this replica's
    │   ├── ReleaseTooNew              the cluster's schema level is below this replica's lowest
    │   ├── StoreUnavailable
    │   ├── NodeUnreachable
    │   ├── CellUnreachable            another cell of the federation does not answer
    │   ├── CloudUnreachable           a cloud provider does not answer, or cannot be called
    │   └── Overloaded
    ├── OutcomeUnknown            503  the change may or may not have happened: read back
    ├── StoreError                500
    │   ├── Compacted                  the requested revision was compacted: list again
    │   ├── WatchLost                  the stream ended: resume
    │   ├── StoreFull             507  etcd's quota alarm: reads still work, nothing is written
    │   └── StoreCorrupt          507  etcd's alarm that its members differ: likewise
    ├── DiskFull                  507  a replica has no space for an image, or a target for backups
    ├── BackupDamaged             500  data of a backup is not what was stored
    ├── RefusedByFence            409  an agent's fence refused it
    │   ├── StaleTerm
    │   ├── StaleRevision
    │   └── GenerationMismatch
    ├── HypervisorError           500
    │   ├── HypervisorUnavailable
    │   │   ├── PoolAtWork             libvirt is working in the pool: try again
    │   │   └── PoolSilent             the pool's storage does not answer: try again
    │   ├── DomainNotFound
    │   ├── ArtefactMissing
    │   ├── ImageMissing               a disk's image cannot be fetched or used
    │   ├── GuestSilent           409  no qemu-guest-agent answers
    │   ├── DiskMissing                a disk of a VM that has run: never recreated
    │   ├── SwitchUnavailable          a node cannot connect overlay NICs now: try again
    │   ├── MemoryUnloadable      409  a start cannot resume from a snapshot's memory
    │   ├── TpmStateMissing       409  no usable state of the VM's TPM exists
    │   └── DiskElsewhere         409  the guest's latest data is in a file that others made
    ├── Disconnected              503  the peer of a stream has gone
    ├── RecordUnreadable          500  stored or received bytes do not decode
    ├── TextUnreadable            422  a file that a person wrote is missing, or not text
    └── ConfigInvalid             500  every fault of a configuration at once
"""

from __future__ import annotations

import math
from typing import ClassVar

from msgspec import Struct


class FieldError(Struct, frozen=True, gc=False):
    """One error in a request or a configuration; ``pointer`` is a JSON pointer (RFC 6901)."""

    pointer: str
    code: str
    message: str


class NovacronError(Exception):
    """Base of all NovaCron errors; ``str()`` is a sentence for the user."""

    code: ClassVar[str] = "internal"
    http_status: ClassVar[int] = 500
    retryable: ClassVar[bool] = False


class MalformedRequest(NovacronError):
    code = "malformed"
    http_status = 400


class FieldErrors(NovacronError):
    """An error with field errors; its text lists them all."""

    def __init__(self, summary: str, errors: tuple[FieldError, ...]) -> None:
        assert errors, "an error about fields names at least one"
        listed = "; ".join(f"{e.pointer or '/'}: {e.message}" for e in errors)
        super().__init__(f"{summary}: {listed}")
        self.summary = summary
        self.errors = errors


class ValidationFailed(FieldErrors):
    code = "validation"
    http_status = 422

    def __init__(self, errors: tuple[FieldError, ...]) -> None:
        super().__init__("the request is not valid", errors)


class RuleViolated(FieldErrors):
    code = "rule_violated"
    http_status = 422

    def __init__(self, errors: tuple[FieldError, ...]) -> None:
        super().__init__("the VM would violate admission rules", errors)


class Unauthenticated(NovacronError):
    code = "unauthenticated"
    http_status = 401


class NotMember(Unauthenticated):
    """The cluster is not a member of the hub that has sent an assertion."""

    code = "not_member"


class SecondFactorNeeded(Unauthenticated):
    code = "second_factor_needed"


class WrongPassword(Unauthenticated):
    """A directory does not take a name with a password."""

    code = "wrong_password"


class SignOnRefused(Unauthenticated):
    code = "sign_on_refused"


class TooManyAttempts(NovacronError):
    """Not retryable: a client that repeated it by itself would keep the limit reached."""

    code = "too_many_attempts"
    http_status = 429
    # Overridden by an error that knows better; one from another replica has only its text.
    after_s = 60

    def __init__(self, message: str, after_s: float | None = None) -> None:
        super().__init__(message)
        if after_s is not None:
            self.after_s = max(1, math.ceil(after_s))


class TooManyRequests(NovacronError):
    """A request has timed out in the queue; it had no effect."""

    code = "too_many_requests"
    http_status = 429
    retryable = True
    # For an error that was made from a problem, which has only its text.
    after_s = 1

    def __init__(self, message: str, after_s: float = 1) -> None:
        super().__init__(message)
        self.after_s = max(1, math.ceil(after_s))


class Forbidden(NovacronError):
    code = "forbidden"
    http_status = 403


class NotFound(NovacronError):
    code = "not_found"
    http_status = 404


class UnknownCell(NotFound):
    """Has its own code, so that no client concludes that the object it asked for is gone."""

    code = "unknown_cell"


class DeletedSince(NotFound):
    code = "deleted_since"


class MethodNotAllowed(NovacronError):
    code = "method_not_allowed"
    http_status = 405


class PayloadTooLarge(NovacronError):
    code = "payload_too_large"
    http_status = 413


class Conflict(NovacronError):
    code = "conflict"
    http_status = 409


class NameTaken(Conflict):
    code = "name_taken"


class StateConflict(Conflict):
    code = "state_conflict"


class AutomationOnHold(StateConflict):
    """A loop must not stop or delete anything now. No client's request gets this error."""

    code = "automation_on_hold"


class IllegalTransition(Conflict):
    code = "illegal_transition"


class ChangeTooLarge(Conflict):
    code = "change_too_large"


class SignOnPending(Conflict):
    code = "sign_on_pending"


class SlowDown(SignOnPending):
    """The client has to ask five seconds less often."""

    code = "slow_down"


class InUse(Conflict):
    code = "in_use"


class CellTooOld(Conflict):
    code = "cell_too_old"


class CellRefused(Conflict):
    code = "cell_refused"


class CloudRefused(Conflict):
    code = "cloud_refused"


class UnsupportedAtCloud(Conflict):
    code = "unsupported_at_cloud"


class QuotaExceeded(Conflict):
    code = "quota_exceeded"


class CloudLimitExceeded(QuotaExceeded):
    code = "cloud_limit_exceeded"


class UpgradeUnfinished(Conflict):
    code = "upgrade_unfinished"


class UpgradeBlocked(FieldErrors):
    code = "upgrade_blocked"
    http_status = 409

    def __init__(self, errors: tuple[FieldError, ...]) -> None:
        super().__init__("the upgrade cannot be finalized yet", errors)


class MoveRefused(FieldErrors):
    code = "move_refused"
    http_status = 409

    def __init__(self, errors: tuple[FieldError, ...]) -> None:
        super().__init__("the disk cannot be moved", errors)


class RevertRefused(FieldErrors):
    code = "revert_refused"
    http_status = 409

    def __init__(self, errors: tuple[FieldError, ...]) -> None:
        super().__init__("the VM cannot be reverted and restarted, and was left as it is", errors)


class SnapshotRefused(FieldErrors):
    code = "snapshot_refused"
    http_status = 409

    def __init__(self, errors: tuple[FieldError, ...]) -> None:
        super().__init__("the snapshot cannot be taken", errors)


class RestoreRefused(FieldErrors):
    code = "restore_refused"
    http_status = 409

    def __init__(self, errors: tuple[FieldError, ...]) -> None:
        super().__init__("the backup cannot be restored", errors)


class CursorExpired(NovacronError):
    code = "cursor_expired"
    http_status = 410


class HistoryGone(NovacronError):
    code = "history_gone"
    http_status = 410


class PreconditionFailed(NovacronError):
    code = "precondition_failed"
    http_status = 412


class UnsupportedMediaType(NovacronError):
    code = "unsupported_media_type"
    http_status = 415


class IdempotencyKeyReused(NovacronError):
    code = "idempotency_key_reused"
    http_status = 422


class ImageUnfit(NovacronError):
    code = "image_unfit"
    http_status = 422


class ChecksumMismatch(NovacronError):
    code = "checksum_mismatch"
    http_status = 422


class SourceRefused(NovacronError):
    code = "source_refused"
    http_status = 422


class SourceFailed(NovacronError):
    code = "source_failed"
    http_status = 422


class ProviderFailed(NovacronError):
    """Not retryable: no other replica would fare better, and a person waits."""

    code = "provider_failed"
    http_status = 422


class Unavailable(NovacronError):
    code = "unavailable"
    http_status = 503
    retryable = True


class NoLeader(Unavailable):
    code = "no_leader"


class LeadershipLost(Unavailable):
    code = "leadership_lost"


class ReleaseTooOld(Unavailable):
    code = "release_too_old"


class ReleaseTooNew(Unavailable):
    code = "release_too_new"


class StoreUnavailable(Unavailable):
    code = "store_unavailable"


class NodeUnreachable(Unavailable):
    code = "node_unreachable"


class CellUnreachable(Unavailable):
    code = "cell_unreachable"


class CloudUnreachable(Unavailable):
    """The provider may have carried out the request, unless this is a ``CloudNotAsked``."""

    code = "cloud_unreachable"


class CloudNotAsked(CloudUnreachable):
    code = "cloud_not_asked"


class CloudThrottled(CloudNotAsked):
    code = "cloud_throttled"


class SourceUnreachable(Unavailable):
    code = "source_unreachable"


class Overloaded(Unavailable):
    code = "overloaded"


class OutcomeUnknown(NovacronError):
    """The outcome is unknown, which is not a failure: read the state back before drawing
    conclusions.
    """

    code = "outcome_unknown"
    http_status = 503
    retryable = True


class StoreError(NovacronError):
    code = "store"


class Compacted(StoreError):
    code = "compacted"

    def __init__(self, compact_revision: int) -> None:
        super().__init__(f"history below revision {compact_revision} was compacted")
        self.compact_revision = compact_revision


class WatchLost(StoreError):
    code = "watch_lost"


class StoreFull(StoreError):
    code = "store_full"
    http_status = 507


class StoreCorrupt(StoreError):
    code = "store_corrupt"
    http_status = 507


class DiskFull(NovacronError):
    code = "disk_full"
    http_status = 507


class BackupDamaged(NovacronError):
    code = "backup_damaged"


class RefusedByFence(NovacronError):
    code = "refused"
    http_status = 409


class StaleTerm(RefusedByFence):
    code = "stale_term"


class StaleRevision(RefusedByFence):
    code = "stale_revision"


class GenerationMismatch(RefusedByFence):
    code = "generation_mismatch"


class HypervisorError(NovacronError):
    code = "hypervisor"


class HypervisorUnavailable(HypervisorError):
    code = "hypervisor_unavailable"
    retryable = True


class PoolAtWork(HypervisorUnavailable):
    code = "pool_at_work"


class PoolSilent(HypervisorUnavailable):
    code = "pool_silent"


class DomainNotFound(HypervisorError):
    code = "domain_not_found"


class ArtefactMissing(HypervisorError):
    code = "artefact_missing"


class ImageMissing(HypervisorError):
    code = "image_missing"


class GuestSilent(HypervisorError):
    code = "guest_silent"
    http_status = 409


class DiskMissing(HypervisorError):
    code = "disk_missing"


class DiskLocked(HypervisorError):
    """Lasts until another node, or a file server that remembers it, gives up its lock."""

    code = "disk_locked"
    retryable = True


class SwitchUnavailable(HypervisorError):
    """Concerns only VMs in overlay networks, and is neither their fault nor that of libvirt."""

    code = "switch_unavailable"
    retryable = True


class DiskElsewhere(HypervisorError):
    """Lasts until an operator brings the disk back; the start permit stays unused meanwhile."""

    code = "disk_elsewhere"
    http_status = 409


class MemoryUnloadable(HypervisorError):
    code = "memory_unloadable"
    http_status = 409


class TpmStateMissing(HypervisorError):
    """Lasts until an operator provides a state; the start permit stays unused meanwhile."""

    code = "tpm_state_missing"
    http_status = 409


class Disconnected(NovacronError):
    code = "disconnected"
    http_status = 503
    retryable = True


class RecordUnreadable(NovacronError):
    code = "record_unreadable"


class TextUnreadable(NovacronError):
    code = "text_unreadable"
    http_status = 422


class ConfigInvalid(FieldErrors):
    code = "config_invalid"

    def __init__(self, source: str, errors: tuple[FieldError, ...]) -> None:
        super().__init__(f"the configuration {source} is not valid", errors)
