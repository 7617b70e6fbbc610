"""Sends requests to key servers, within the address limits of image imports."""

from __future__ import annotations

import asyncio
import functools
import ssl
from pathlib import Path

from controlplane.features.encryption.port import KeyServers, KeyServerUnreachable, ServerAccess
from controlplane.features.encryption.transit import parse_url
from controlplane.images.addresses import is_public
from controlplane.images.settings import ImageSettings
from controlplane.outbound.http_client import HttpUrl, connect, exchange, resolve, tls_trusting
from shared.errors import ConfigInvalid, Disconnected, SourceFailed
from shared.text.units import KIB
from shared.transport import client_tls
from shared.version import VERSION

REQUEST_LIMIT_S = 10.0
# A firewall may drop the packets to one of a host's addresses, such as all of IPv6.
CONNECT_LIMIT_S = 4.0
# A response has about 300 bytes.
RESPONSE_BYTES_MAX = 64 * KIB


class HttpsKeyServers(KeyServers):
    def __init__(self, settings: ImageSettings) -> None:
        self._settings = settings

    async def post(self, access: ServerAccess, path: str, body: bytes) -> tuple[int, bytes]:
        url = parse_url(access.url)
        try:
            async with asyncio.timeout(REQUEST_LIMIT_S):
                return await self._exchange(access, url, path, body)
        except ssl.SSLCertVerificationError as error:
            reason = f"is not trusted ({error.verify_message}): set its CA with --kms-ca"
        except (OSError, UnicodeError, Disconnected, SourceFailed, ConfigInvalid) as error:
            reason = f"does not respond: {str(error) or 'timed out'}"
        raise KeyServerUnreachable(f"{url.origin} {reason}")

    async def _exchange(
        self, access: ServerAccess, url: HttpUrl, path: str, body: bytes
    ) -> tuple[int, bytes]:
        allows_private = self._settings.allow_private_sources
        addresses = [found for found in await resolve(url) if allows_private or is_public(found)]
        if not addresses:
            raise KeyServerUnreachable(
                f"{url.host} has no public address: an administrator can allow private ones with "
                "allow_private_sources in [images] of the replicas' configuration"
            )
        tls = await asyncio.to_thread(_trusting, access.ca, self._settings.sources_ca)
        headers = {
            "Host": url.origin,
            "User-Agent": f"novacron/{VERSION}",
            "Content-Type": "application/json",
            "X-Vault-Token": access.token,
            "X-Vault-Request": "true",  # a Vault Proxy may require it
        }
        connection = await connect(url, addresses, tls, CONNECT_LIMIT_S)
        async with exchange(connection, "POST", path, headers, body) as response:
            data = b""
            try:
                async for chunk in response.body():
                    data += chunk
                    if len(data) > RESPONSE_BYTES_MAX:
                        raise KeyServerUnreachable(f"the response from {url.origin} is too large")
            except Disconnected:
                if not response.ends_with_connection():
                    raise
            return response.status, data


@functools.lru_cache(maxsize=32)
def _trusting(ca: str, sources_ca: Path | None) -> ssl.SSLContext:
    if ca:
        return client_tls.trusting(ca_pem=ca)
    return tls_trusting(sources_ca, "/images/sources_ca", "the replica's configuration")
