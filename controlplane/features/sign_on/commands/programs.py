"""Records whose tokens a service account trusts, and the sessions that programs get for them."""

from __future__ import annotations

from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.identity.accounts import put_changed
from controlplane.commands.identity.logins import has_lost_provider, store_session
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import require_sign_on
from shared.errors import Conflict, NotFound, SignOnRefused, TooManyAttempts
from shared.records.identity import ServiceAccount, Session, Trust
from shared.records.sign_on import IdentityProvider

TRUSTS_MAX = 20
LIFETIME = timedelta(hours=1)
# Of one service account. None ends early, since it is that of a running job.
SESSIONS_MAX = 1000


class AddTrust(Struct, frozen=True, kw_only=True, tag="add_trust"):
    """Stores a trust that is complete except for its id; returns the service account's id.

    It replaces one with the same provider and claims. Raises NotFound, Conflict, UpgradeUnfinished.
    """

    account_id: str
    trust: Trust
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_sign_on(transaction)
        account, new = transaction.resource(ServiceAccount, self.account_id), self.trust
        transaction.resource(IdentityProvider, new.provider)
        trusts = [
            trust for trust in account.trusts if transaction.find(IdentityProvider, trust.provider)
        ]
        same = [
            trust
            for trust in trusts
            if (trust.provider, trust.claims) == (new.provider, new.claims)
        ]
        others = [trust for trust in trusts if trust not in same]
        if len(others) >= TRUSTS_MAX:
            raise Conflict(f"{account.name} has {TRUSTS_MAX} trusts: remove some first")
        made = replace(new, id=same[0].id if same else transaction.new_id("trust"))
        changed = replace(account, trusts=(*others, made), updated_at=transaction.now)
        return put_changed(transaction, changed, "trust", "trusted", self.by)


class EndTrusts(Struct, frozen=True, kw_only=True, tag="end_trusts"):
    """Ends the trusts in a provider, or the one with these ``claims``, and so their sessions.

    Returns the service account's id. Raises NotFound.
    """

    account_id: str
    provider_id: str
    claims: dict[str, str] | None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        account = transaction.resource(ServiceAccount, self.account_id)
        retained = tuple(
            trust
            for trust in account.trusts
            if trust.provider != self.provider_id or self.claims not in (None, trust.claims)
        )
        if retained == account.trusts:
            raise NotFound(
                f"{account.name} has no such trust: novacron service-account show {account.name} "
                "lists them"
            )
        changed = replace(account, trusts=retained, updated_at=transaction.now)
        return put_changed(transaction, changed, "untrust", "untrusted", self.by)


class OpenProgramSession(Struct, frozen=True, kw_only=True, tag="open_program_session"):
    """Stores a session that is complete except for its times; returns its id.

    Raises SignOnRefused, TooManyAttempts.
    """

    session: Session
    by: Author

    def decide(self, transaction: Transaction) -> str:
        now = transaction.now
        if has_lost_provider(transaction, self.session):
            raise SignOnRefused("the trust was just removed")
        ends = [
            each.expires_at
            for each in transaction.all_of(Session)
            if each.user == self.session.user and each.expires_at > now and not each.browser
        ]
        if len(ends) >= SESSIONS_MAX:
            raise TooManyAttempts(
                f"the service account has {SESSIONS_MAX} sessions: log out when a job ends, or "
                "give some jobs another account",
                (min(ends) - now).total_seconds(),
            )
        return store_session(transaction, replace(self.session, ends_at=now + LIFETIME), self.by)
