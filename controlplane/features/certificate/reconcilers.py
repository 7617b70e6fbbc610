"""Orders and renews the ACME certificate on the leader.

The order and the schedule are in the record, so a new leader neither orders a second certificate
nor shortens a backoff.
"""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from controlplane.features.certificate.acme import AcmeClient
from controlplane.features.certificate.chain import validated
from controlplane.features.certificate.commands import RecordOrderProgress
from controlplane.features.certificate.keys import decrypt_key, encrypt_key, new_key
from controlplane.features.certificate.responder import BIND_RETRY_S, ChallengeResponder
from controlplane.features.certificate.serving import public_host, stored_certificate
from controlplane.features.certificate.transport import AcmeFailed, AcmeTransport
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import NovacronError, ValidationFailed
from shared.records.public_certificate import (
    AcmeOrder,
    AcmeState,
    EncryptedKey,
    IssuedCertificate,
    PublicCertificate,
)

# Let's Encrypt allows five failed validations an hour. The last delay repeats; it gives a
# certificate that lasts one day ten attempts.
BACKOFF_S = (60, 240, 900, 3600)
# A slower order is continued by the next attempt.
ORDER_LIMIT_S = 120.0
RENEW_AFTER_PART = 2 / 3
# Certificates get ever shorter when their CA's own is about to expire.
RENEW_AFTER_MIN = timedelta(seconds=30)
ERROR_CHARS_MAX = 600


class OrderCertificate:
    name = "public certificate"
    period_s = 10.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        self._record = PublicCertificate()

    async def reconcile(self) -> None:
        self._record = stored_certificate(self._term.state)
        acme, clock = self._record.acme, self._term.clock
        if acme is None:
            return
        host = public_host(self._term.state)
        if host and host != acme.host:
            acme = await self._save(host=host, order=None, due_at=None, failures=0, error="")
        if acme.due_at and clock.now() < acme.due_at:
            return
        # While the store accepts no writes, this fails before the CA is contacted.
        acme = await self._save(due_at=None)
        try:
            issued = await self._order(acme)
        except AcmeFailed as failure:
            await self._back_off(acme.failures, failure)
            return
        wait = max((issued.not_after - clock.now()) * RENEW_AFTER_PART, RENEW_AFTER_MIN)
        await self._save(issued, order=None, due_at=clock.now() + wait, failures=0, error="")

    async def _order(self, acme: AcmeState) -> IssuedCertificate:
        term = self._term
        account_key = self._decrypt(acme.account_key)
        client = AcmeClient(term.ports[AcmeTransport], acme, account_key, term.clock)
        await client.log_in()
        order = acme.order
        if order is None:
            order = AcmeOrder(await client.create_order(), encrypt_key(term.encryptor, new_key()))
            await self._save(order=order)
            # Time for all replicas to open their port.
            await asyncio.sleep(BIND_RETRY_S)
        key = self._decrypt(order.key)
        try:
            async with asyncio.timeout(ORDER_LIMIT_S):
                chain = await client.complete_order(order.url, key)
            return validated(chain, key.decode(), acme.host, term.clock.now(), term.encryptor)
        except TimeoutError:
            late = f"the CA did not complete the order in {ORDER_LIMIT_S:.0f} s"
            message = client.challenge_error or late
            # An order that is stuck for good is replaced.
            raise AcmeFailed(message, is_transient=acme.failures < len(BACKOFF_S)) from None
        except ValidationFailed as error:
            first = error.errors[0]
            raise AcmeFailed(f"the new {first.pointer[1:]} {first.message}") from error

    def _decrypt(self, key: EncryptedKey) -> bytes:
        try:
            return decrypt_key(self._term.encryptor, key)
        except NovacronError as error:
            raise AcmeFailed(str(error), is_transient=True) from error

    async def _back_off(self, failures: int, failure: AcmeFailed) -> None:
        delay_s = max(BACKOFF_S[min(failures, len(BACKOFF_S) - 1)], failure.retry_after_s)
        error = "".join(filter(str.isprintable, str(failure)[:ERROR_CHARS_MAX]))
        if port_error := self._term.ports[ChallengeResponder].error:
            error += f"; the leader {port_error}"
        await self._save(
            due_at=self._term.clock.now() + timedelta(seconds=delay_s),
            failures=failures + 1,
            error=error,
            **({} if failure.is_transient else {"order": None}),
        )

    async def _save(self, issued: IssuedCertificate | None = None, /, **changes: Any) -> AcmeState:
        before = self._record
        assert before.acme is not None, "only ACME has orders"
        acme = replace(before.acme, **changes)
        after = replace(before, issued=issued or before.issued, acme=acme)
        await self._term.applier.submit(RecordOrderProgress(before, after))
        self._record = after
        return acme
