"""Renews the node's certificates before they end: it asks for new ones after half of their time.

By default three and a half days are left then, during which the control plane may be unreachable;
the agent repeats its request at growing intervals. New certificates are on the disk before they are
used. Certificates are checked against the machine's clock, which may jump, so this module reads
that clock often.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from datetime import datetime

from agent.enrolment.identity_files import IdentityFiles, Validity
from shared.derived.problems import error_of
from shared.errors import Disconnected, NovacronError, RecordUnreadable
from shared.records.admission import Issued, Renewal, RenewalAnswer
from shared.runtime.clock import Clock
from shared.runtime.executor import Offload
from shared.runtime.retry import backoff_delays

log = logging.getLogger(__name__)

# Share of a certificate's time after which it is renewed; the spread separates nodes that joined
# together.
RENEW_AT, RENEW_SPREAD = 0.5, 0.1
# Share of a certificate's time before the next renewal, whatever the clock says.
RENEW_COOLDOWN = 0.25
# Share of a certificate's time after which a failed renewal is logged as an error.
LOG_ERROR_AT = 0.75
# The clock may be set, so it is read this often. That sends no request.
POLL_S = 60.0
# The delay between attempts, which doubles. The last half of a seven-day certificate allows for 80
# of the longest delays.
RETRY_S, RETRY_MAX_S = 10.0, 3600.0

Ask = Callable[[str, Renewal], Awaitable[RenewalAnswer]]
# Returns a key and its certificate request, for an existing key or ("") a new one.
MakeRequest = Callable[[str], Awaitable[tuple[str, str]]]


class CertificateRenewal:
    def __init__(
        self,
        files: IdentityFiles,
        replicas: tuple[str, ...],
        ask: Ask,
        make_request: MakeRequest,
        use: Callable[[], Awaitable[None]],
        disk: Offload,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """``use`` loads the files from the disk; it does nothing if they are in use already."""
        self._files = files
        self._replicas = list(replicas)
        self._ask = ask
        self._make_request = make_request
        self._use = use
        self._disk = disk
        self._clock = clock
        self._rng = rng
        self._now = asyncio.Event()

    def renew_now(self) -> None:
        """Renew at once."""
        self._now.set()

    async def run(self) -> None:
        """Renew until cancelled; where others replace the files, only log that they end soon."""
        not_before_s = 0.0
        while not self._files.are_own:
            validity = await self._validity()
            self._log_delay(
                validity,
                "it is not renewed automatically: replace it, or enrol the node with a join token",
            )
            await self._pause(RETRY_MAX_S)
            self._now.clear()
        while True:
            validity = await self._validity()
            if self._clock.now() < validity.begins_at:
                self._log_delay(validity, "")
            await self._wait_until(self._due_at(validity), not_before_s)
            await self._until_renewed(validity)
            lifetime_s = (validity.ends_at - validity.begins_at).total_seconds()
            # Without this, a machine whose clock is days ahead would send requests without end.
            not_before_s = asyncio.get_running_loop().time() + RENEW_COOLDOWN * lifetime_s

    async def _validity(self) -> Validity:
        """Return the certificate's period of validity, once it can be read."""
        while True:
            try:
                return await self._disk(self._files.validity)
            except (NovacronError, OSError) as error:
                log.error("the certificate cannot be read: %s", error)
            await self._pause(RETRY_MAX_S)
            self._now.clear()

    def _due_at(self, validity: Validity) -> datetime:
        share = RENEW_AT + self._rng.uniform(0, RENEW_SPREAD)
        return validity.begins_at + share * (validity.ends_at - validity.begins_at)

    async def _wait_until(self, due_at: datetime, not_before_s: float) -> None:
        loop = asyncio.get_running_loop()
        while not self._now.is_set():
            left_s = (due_at - self._clock.now()).total_seconds()
            left_s = max(left_s, not_before_s - loop.time())
            if left_s <= 0:
                break
            await self._pause(min(left_s, POLL_S))
        self._now.clear()

    async def _until_renewed(self, validity: Validity) -> None:
        for pause_s in backoff_delays(RETRY_S, RETRY_MAX_S):
            try:
                issued = await self._renewed()
            except (NovacronError, OSError) as error:
                self._log_delay(validity, str(error))
                await self._reload_files()
            else:
                log.info("new certificates", extra={"until": issued.expires_at.isoformat()})
                return
            await self._pause(pause_s * self._rng.uniform(0.5, 1.0))
            self._now.clear()

    async def _reload_files(self) -> None:
        """Load the files from the disk: the node may have joined again meanwhile."""
        try:
            await self._use()
        except (NovacronError, OSError) as error:
            log.error("the certificates of this node cannot be read: %s", error)

    async def _renewed(self) -> Issued:
        """Request certificates and use them. Raises NovacronError, OSError."""
        key, agent_request = await self._make_request("")
        qemu_key, qemu_request = await self._make_request(await self._disk(self._files.qemu_key))
        issued = await self._granted(
            Renewal(agent_request=agent_request, qemu_request=qemu_request)
        )
        await self._disk(lambda: self._files.replace(key, qemu_key, issued))
        await self._use()
        return issued

    async def _granted(self, renewal: Renewal) -> Issued:
        """Ask the replicas in turn. Raises the last one's error."""
        self._rng.shuffle(self._replicas)
        failure: NovacronError = Disconnected("the agent's configuration lists no replica")
        for address in self._replicas:
            try:
                answer = await self._ask(address, renewal)
            except (Disconnected, RecordUnreadable) as error:
                failure = error
                continue
            if isinstance(answer, Issued):
                return answer
            failure = error_of(answer.problem)
        raise failure

    def _log_delay(self, validity: Validity, reason: str) -> None:
        """Log why a certificate was not renewed; the level depends on its remaining time."""
        now, begins_at, ends_at = self._clock.now(), validity.begins_at, validity.ends_at
        if now < begins_at:
            log.error(
                "the certificate of this node is not valid before %s, and its clock says %s: set "
                "the clock",
                begins_at.isoformat(),
                now.isoformat(timespec="seconds"),
            )
        elif now >= ends_at:
            log.error(
                "the certificate of this node expired at %s: create a join token (novacron node "
                "join-token) and run novacron-agent join; %s",
                ends_at.isoformat(),
                reason,
            )
        elif now >= begins_at + LOG_ERROR_AT * (ends_at - begins_at):
            log.error("the certificate of this node expires at %s; %s", ends_at.isoformat(), reason)
        elif self._files.are_own:
            log.warning(
                "no new certificate yet, the current one expires at %s; %s",
                ends_at.isoformat(),
                reason,
            )

    async def _pause(self, pause_s: float) -> None:
        try:
            async with asyncio.timeout(max(pause_s, 0.0)):
                await self._now.wait()
        except TimeoutError:
            pass
