"""Defines where a replica may send alerts: hosts of webhooks, and a mail server."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

from msgspec import Meta, Struct

from shared.runtime.config import Address

WebhookAddress = Annotated[
    str,
    Meta(
        pattern=r"^(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?)(:[0-9]{1,5})?$",
        description="a name or an address, with the port unless that is 443, such as "
        "hooks.example.com or 10.0.0.5:8443",
    ),
]
# Plain addresses only: no comments, quotes or line ends, so that nothing but one recipient fits.
MailAddress = Annotated[
    str,
    Meta(
        max_length=254,
        pattern=r"^[A-Za-z0-9.!#$%&'*+/=?^_`{|}~-]{1,64}"
        r"@[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?$",
        description="an email address, such as ada@example.com",
    ),
]


class MailSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``tls``: usually ``starttls`` for port 587, ``tls`` for 465; ``none`` never sends a password.

    ``password_file``: contains the password of ``user``.
    """

    server: Address
    sender: MailAddress
    tls: Literal["starttls", "tls", "none"] = "starttls"
    user: str = ""
    password_file: Path | None = None


class AlertSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``hosts``: the hosts to which alert webhooks may be sent.

    ``ca``: a file with additional CAs for webhooks and the mail server. ``allow_http``: also allow
    http URLs, which send alerts unencrypted.
    """

    hosts: tuple[WebhookAddress, ...] = ()
    ca: Path | None = None
    allow_http: bool = False
    mail: MailSettings | None = None
