"""Carries out one order at a cloud."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator
from typing import Any

import msgspec

from shared.errors import CloudRefused, CloudUnreachable
from shared.parts.cloud_instance import Account
from shared.providers.accounts import UnusableKey
from shared.providers.origins import checked_origins
from shared.providers.settings import CloudSettings
from shared.providers.transport import VAULT, Transport
from vault.clouds.host import CloudHost, copy_snapshots
from vault.clouds.patience import is_transient
from vault.clouds.pieces import Pieces
from vault.importer import frames
from vault.importer.formats.described import Unfit
from vault.importer.frames import SourceRequestFailed, SourceSilent
from vault.importer.main import Order, carry_out, main
from vault.importer.vault_link import VaultLink


def _host_of(order: Order) -> CloudHost:
    with _explained():
        account = msgspec.json.decode(order["account"], type=Account)
        origins = checked_origins(CloudSettings(hosts=tuple(order["hosts"].split())))
        transport = Transport(origins, order["ca"], bool(order["allow_http"]), VAULT)
        if account.url.startswith("openstack:"):
            from vault.clouds.nova_host import NovaHost

            return NovaHost(account, transport, order["scratch"])
        try:
            from vault.clouds.ec2_host import Ec2Host
        except ModuleNotFoundError:
            raise SourceRequestFailed(
                "AWS needs boto3, which this vault lacks; install the extra `aws` there: set "
                "`vault_aws: true` in Ansible, or see the manual's page Cloud credentials"
            ) from None
        return Ec2Host(account, transport)


def _execute(host: CloudHost, order: Order, link: VaultLink) -> Any:
    with _explained():
        if order["do"] == "check_cloud":
            host.check()
            return {"guests": {}}
        if order["do"] not in ("copy", "upload"):
            return carry_out(host, order, link)
        threading.Thread(target=_show_life, args=(link,), daemon=True).start()
        host.check()
        if order["do"] == "copy":
            return copy_snapshots(host, order, link)
        for disk, artifact_id in order["artifacts"].items():
            host.upload(artifact_id, Pieces(link, disk))
        return {}


def _show_life(link: VaultLink) -> None:
    """A snapshot may take hours to be ready. Each wait of this process has its own limit."""
    with contextlib.suppress(OSError):
        while True:
            time.sleep(frames.ALIVE_PERIOD_S)
            link.send(frames.ALIVE)


@contextlib.contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except (SourceRequestFailed, Unfit):
        raise
    except (CloudRefused, CloudUnreachable) as error:
        raise (SourceSilent if is_transient(error) else SourceRequestFailed)(str(error)) from None
    except UnusableKey as error:
        raise SourceRequestFailed(f"the credentials file {error}") from None
    except Exception as error:
        # Its text may quote a request.
        raise SourceSilent(f"the answer was not understood ({type(error).__name__})") from None


if __name__ == "__main__":
    main(_host_of, _execute)
