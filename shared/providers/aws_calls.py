"""Makes calls to EC2 and to the EBS direct API.

boto3 builds, signs and parses the requests, and ``Transport`` sends them.
"""

from __future__ import annotations

import io
import os
from collections.abc import Mapping
from functools import cached_property
from typing import Any

import boto3
import botocore.session
from botocore.awsrequest import AWSResponse
from botocore.config import Config
from botocore.exceptions import ClientError

from shared.errors import CloudNotAsked, CloudRefused, CloudThrottled, CloudUnreachable
from shared.parts.cloud_instance import Account
from shared.providers.accounts import credentials_of
from shared.providers.transport import (
    Transport,
    check_account,
    public_message,
)

Json = dict[str, Any]

_THROTTLED = ("RequestLimitExceeded", "Throttling", "RequestThrottled")
_LOGIN_FAILED = ("AuthFailure", "InvalidClientTokenId", "SignatureDoesNotMatch", "RequestExpired")
_DENIED = ("UnauthorizedOperation", "AccessDenied", "AccessDeniedException")
_BLOCK_ACTIONS = ("GetSnapshotBlock", "PutSnapshotBlock")


class Refusal(CloudRefused):
    """``reason`` is the detail that EBS adds to its codes."""

    def __init__(self, aws_code: str, message: str, reason: str = "") -> None:
        super().__init__(message)
        self.aws_code, self.reason = aws_code, reason


class _Content(io.BytesIO):
    def stream(self) -> list[bytes]:
        return [self.getvalue()]


class AwsCalls:
    """After the first call to each service, several threads may call at once."""

    def __init__(self, account: Account, transport: Transport) -> None:
        self._account, self._transport = account, transport
        key, core = credentials_of("aws", account.key), botocore.session.Session()
        for name in ("config_file", "credentials_file"):
            core.set_config_variable(name, os.devnull)
        self._session = boto3.Session(key.id, key.secret, None, account.region, core)
        self._session.events.register("before-send", self._send)
        self._sts, self._ec2 = self._client("sts"), self._client("ec2")
        self._account_id = ""

    @cached_property
    def _ebs(self) -> Any:
        return self._client("ebs")

    def check_ebs(self) -> None:
        """Log in; raise CloudNotAsked, which names all missing hosts, unless EBS may be called."""
        self._transport.check(*(c.meta.endpoint_url for c in (self._sts, self._ec2, self._ebs)))
        self._log_in()

    def denied(self, probes: Mapping[str, Json]) -> list[str]:
        """Return those of some permissions, such as ``ec2:StopInstances``, that are refused.

        A probe of EC2 is a dry run. EBS has none, so its probe must name an unknown snapshot.
        """
        missing = []
        for permission, arguments in probes.items():
            service, action = permission.split(":")
            try:
                if service == "ebs":
                    self.call_ebs(botocore.xform_name(action), **arguments)
                else:
                    self.call(botocore.xform_name(action), DryRun=True, **arguments)
            except Refusal as error:
                if error.aws_code in _DENIED:
                    missing.append(permission)
        return missing

    def call_ebs(self, method: str, **arguments: Any) -> Json:
        return self._invoke(self._ebs, method, arguments)

    def listed(self, method: str, key: str, **arguments: Any) -> list[Json]:
        items: list[Json] = []
        while True:
            page = self.call(method, **arguments)
            items += page[key]
            if not page.get("NextToken"):
                return items
            arguments["NextToken"] = page["NextToken"]

    def by_id(self, method: str, absent: tuple[str, ...], **arguments: Any) -> Json:
        """Make a call; return nothing if it is refused with one of the codes in ``absent``."""
        try:
            return self.call(method, **arguments)
        except Refusal as error:
            if error.aws_code in absent:
                return {}
            raise

    def call(self, method: str, **arguments: Any) -> Json:
        return self._invoke(self._ec2, method, arguments)

    def _client(self, service: str) -> Any:
        config, url = Config(retries={"total_max_attempts": 1}), self._account.endpoint or None
        return self._session.client(service, endpoint_url=url, config=config)

    def _invoke(self, client: Any, method: str, arguments: Json) -> Json:
        self._log_in()
        try:
            return dict(getattr(client, method)(**arguments))
        except ClientError as error:
            raise _translated(error.response) from None

    def _log_in(self) -> None:
        """Compare the account, once: an access key never moves to another one."""
        if self._account_id:
            return
        self._transport.check(self._sts.meta.endpoint_url, self._ec2.meta.endpoint_url)
        try:
            found = self._sts.get_caller_identity()["Account"]
        except ClientError as error:
            failure = _translated(error.response)
            if isinstance(failure, CloudRefused):
                failure = CloudNotAsked(f"the login failed: {failure}")
            raise failure from None
        check_account(self._account.id, found)
        self._account_id = found

    def _send(self, request: Any, event_name: str, **_: object) -> Any:
        service, action = event_name.split(".")[1:]
        headers = {k: v.decode() if isinstance(v, bytes) else v for k, v in request.headers.items()}
        body = request.body.encode() if isinstance(request.body, str) else request.body
        changes = not action.startswith(("Describe", "Get", "List"))
        reply = self._transport.send(
            request.method, request.url, headers, body, changes, reuses=action in _BLOCK_ACTIONS
        )
        # boto3 takes any well-formed XML, such as a proxy's page, for an empty result.
        if service == "ebs":
            is_genuine = reply.body.startswith(b"{") or "x-amz-checksum" in reply.headers
        else:
            mark = f"<{action}Response" if reply.status == 200 else "<Code>"
            is_genuine = mark.encode() in reply.body
        if not is_genuine:
            raise CloudUnreachable(f"the answer (HTTP {reply.status}) is not one of AWS")
        return AWSResponse(request.url, reply.status, reply.headers, _Content(reply.body))


def _translated(response: Json) -> CloudRefused | CloudUnreachable:
    code, message = (response["Error"].get(part) or "" for part in ("Code", "Message"))
    text, status = public_message(code, message), response["ResponseMetadata"]["HTTPStatusCode"]
    if code.startswith(_THROTTLED):
        return CloudThrottled(text)
    # AuthFailure is also the code for another account's private AMI.
    if code in _LOGIN_FAILED and not message.startswith("Not authorized for"):
        return CloudNotAsked(f"the login failed: {text}")
    # A lack of capacity is HTTP 500. A mismatch proves that the token has created an instance.
    is_refusal = 400 <= status < 500 or code.removeprefix("Server.").startswith("Insufficient")
    if code and is_refusal and code != "IdempotentParameterMismatch":
        return Refusal(code, text, response.get("Reason") or "")
    return CloudUnreachable(text)


def only(items: list[Json], key: str, wanted: str) -> Json | None:
    """Return the item that was asked for by its id; None if the answer is empty."""
    found = next((item for item in items if item[key] == wanted), None)
    if items and found is None:
        raise CloudUnreachable(f"the provider was asked for {wanted}, and described others")
    return found


def tags_of(item: Json) -> dict[str, str]:
    return {tag["Key"]: tag.get("Value", "") for tag in item.get("Tags", ())}


def missing_sentence(permissions: list[str]) -> str:
    return (
        f"the cloud's key lacks {', '.join(permissions)}: add the IAM statements of the manual's "
        "page Cloud credentials"
    )
