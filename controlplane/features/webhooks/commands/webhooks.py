"""Creates and deletes webhooks, and records what people ask of them."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, require_level
from controlplane.features.webhooks.commands.deliveries import (
    begin_again,
    delete_subscription,
    put_backlog,
    set_confirmed,
)
from shared.errors import StateConflict
from shared.model import DEFAULT_TENANT
from shared.records.identity import Tenant
from shared.records.webhooks import (
    DEAD_LETTERS_MAX,
    DEAD_LETTERS_RETAINED,
    WEBHOOKS_MAX,
    WEBHOOKS_OF_TENANT_MAX,
    Backlog,
    DeadLetters,
    FailedDelivery,
    Position,
    Webhook,
)

# Messages that people have asked for again, and that wait: all dead letters fit.
REPLAYS_MAX = DEAD_LETTERS_MAX


class CreateWebhook(Struct, frozen=True, kw_only=True, tag="create_webhook"):
    """Returns the webhook's id. Raises NameTaken, NotFound, StateConflict, UpgradeUnfinished.

    ``webhook`` is complete except for its id, its time and its ``start``.
    """

    webhook: Webhook
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, "webhooks")
        tenant = self.webhook.tenant
        if tenant not in ("", DEFAULT_TENANT):
            transaction.resource(Tenant, tenant)
        owners = [each.tenant for each in transaction.all_of(Webhook)]
        if tenant and owners.count(tenant) >= WEBHOOKS_OF_TENANT_MAX:
            raise StateConflict(
                f"the tenant has reached the limit of {WEBHOOKS_OF_TENANT_MAX} webhooks: delete one"
            )
        if len(owners) >= WEBHOOKS_MAX:
            raise StateConflict(
                f"the cluster has reached the limit of {WEBHOOKS_MAX} webhooks: one must be "
                "deleted first"
            )
        start = Position(transaction.last_seq(), transaction.now)
        return make_named(transaction, replace(self.webhook, start=start), self.by)


class DeleteWebhook(Struct, frozen=True, kw_only=True, tag="delete_webhook"):
    """Returns the webhook's id. Raises NotFound."""

    webhook_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        webhook = transaction.resource(Webhook, self.webhook_id)
        delete_subscription(transaction, webhook)
        return delete_named(transaction, webhook, self.by)


class NoteWebhookTest(Struct, frozen=True, kw_only=True, tag="note_webhook_test"):
    """A test has arrived, so all that waits is sent now. Returns the id. Raises NotFound."""

    webhook_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        webhook = transaction.resource(Webhook, self.webhook_id)
        backlog = _backlog(transaction, webhook)
        due = tuple(replace(retry, at=transaction.now) for retry in backlog.retries)
        put_backlog(transaction, replace(backlog, trouble=None, retries=due))
        if backlog.trouble is not None:
            begin_again(transaction, webhook)
        set_confirmed(transaction, webhook.id, is_confirmed=True)
        return _recorded(transaction, webhook, self.by, "test", "tested")


class ReplaySince(Struct, frozen=True, kw_only=True, tag="replay_webhook_since"):
    """Sends all from a position on again. Returns the webhook's id. Raises NotFound."""

    webhook_id: str
    since: Position
    by: Author

    def decide(self, transaction: Transaction) -> str:
        webhook = transaction.resource(Webhook, self.webhook_id)
        begin_again(transaction, webhook, self.since)
        since = self.since.at.isoformat()
        return _recorded(transaction, webhook, self.by, "replay", "replayed", since=since)


class ReplayEvents(Struct, frozen=True, kw_only=True, tag="replay_webhook_events"):
    """Sends some events again, or all ``dead_letters``; those leave their list.

    Returns the webhook's id. Raises NotFound, StateConflict.
    """

    webhook_id: str
    seqs: tuple[int, ...] = ()
    dead_letters: bool = False
    by: Author

    def decide(self, transaction: Transaction) -> str:
        webhook, now = transaction.resource(Webhook, self.webhook_id), transaction.now
        known = transaction.find(DeadLetters, webhook.id)
        dead = {each.seq: each for each in listed_letters(known, now)}
        wanted = set(dead if self.dead_letters else self.seqs)
        backlog = _backlog(transaction, webhook)
        retries = {each.seq: each for each in backlog.retries}
        for seq in wanted:
            new = FailedDelivery(seq=seq, at=now, gap=dead[seq].gap if seq in dead else None)
            retries[seq] = replace(retries.get(seq, new), at=now)
        if sum(not each.tries for each in retries.values()) > REPLAYS_MAX:
            raise StateConflict(
                f"more than {REPLAYS_MAX} messages would be queued for replay: wait until the "
                "receiver has accepted some, or replay by time"
            )
        put_backlog(
            transaction, replace(backlog, retries=tuple(map(retries.__getitem__, sorted(retries))))
        )
        left = tuple(each for seq, each in dead.items() if seq not in wanted)
        if known is not None and not left:
            transaction.delete(DeadLetters, webhook.id)
        elif known is not None and left != known.letters:
            transaction.put(replace(known, letters=left))
        return _recorded(transaction, webhook, self.by, "replay", "replayed", events=len(wanted))


class RotateWebhookSecret(Struct, frozen=True, kw_only=True, tag="rotate_webhook_secret"):
    """Replaces the secret ``before``. Returns the webhook's id. Raises NotFound, StateConflict."""

    webhook_id: str
    before: bytes
    secret: bytes
    key_id: str
    earlier_until: datetime | None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        webhook = transaction.resource(Webhook, self.webhook_id)
        if webhook.secret != self.before:
            raise StateConflict("the webhook's secret has just been changed: try again")
        transaction.put(
            replace(
                webhook, secret=self.secret, key_id=self.key_id, earlier_until=self.earlier_until
            )
        )
        if self.earlier_until is None:
            # No secret signs that the receiver was seen to accept.
            set_confirmed(transaction, webhook.id, is_confirmed=False)
        return _recorded(transaction, webhook, self.by, "rotate_secret", "secret_rotated")


def listed_letters(dead: DeadLetters | None, now: datetime) -> list[FailedDelivery]:
    """Return the dead letters that have not expired, oldest first."""
    oldest = now - DEAD_LETTERS_RETAINED
    return [] if dead is None else [letter for letter in dead.letters if letter.at > oldest]


def _backlog(transaction: Transaction, webhook: Webhook) -> Backlog:
    return transaction.find(Backlog, webhook.id) or Backlog(id=webhook.id)


def _recorded(
    transaction: Transaction, webhook: Webhook, by: Author, verb: str, past: str, **data: object
) -> str:
    tenant = webhook.tenant or None
    transaction.audit(f"webhook.{verb}", webhook.id, by, tenant)
    transaction.event(f"webhook.{past}", webhook.id, by, tenant=tenant, **data)
    return webhook.id
