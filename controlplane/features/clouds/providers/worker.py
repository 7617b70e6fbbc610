"""Makes the calls to one account, in a child process that ends when its standard input does."""

from __future__ import annotations

import contextlib
import math
import re
import signal
import sys
import traceback
from typing import Any, get_type_hints

from msgspec import msgpack

from controlplane.features.clouds.providers.wire import (
    LENGTH_BYTES,
    Answer,
    Call,
    Setup,
    framed,
    raw,
)
from shared.errors import CloudNotAsked, CloudRefused, CloudUnreachable
from shared.parts.cloud_instance import Account
from shared.providers.accounts import UnusableKey
from shared.providers.port import CloudApi, NewInstance
from shared.providers.transport import Transport

_CHANGES = (
    *("create", "power", "set_tag", "delete", "delete_disk"),
    *("snapshot_disks", "begin_upload", "register_image", "delete_artifact"),
)


def _client(account: Account, transport: Transport) -> object:
    """Return an object with the methods of ``CloudApi``, which block."""
    if account.url.startswith("openstack:"):
        from shared.providers.openstack import OpenStack

        return OpenStack(account, transport)
    try:
        from shared.providers.aws import Aws
    except ModuleNotFoundError:
        raise CloudNotAsked(
            "AWS needs boto3, which this replica lacks; install the extra `aws` on every replica: "
            "set `controlplane_aws: true` in Ansible, or see the manual's page Cloud credentials"
        ) from None
    return Aws(account, transport)


class Worker:
    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._transport = Transport(setup.origins, setup.ca, setup.allow_http)
        self._client: object = None

    def answer(self, call: Call) -> Answer:
        self._transport.begin(math.inf)
        failure: CloudRefused | CloudUnreachable
        try:
            return Answer(raw(self._run(call)))
        except (CloudRefused, CloudUnreachable) as error:
            failure = error
        except UnusableKey as error:
            failure = CloudNotAsked(f"the credentials file {error}")
        except Exception as error:
            # Only the frames are logged: the error's text may quote a request.
            traceback.print_tb(error.__traceback__)
            failure = CloudUnreachable(f"the answer was not understood ({type(error).__name__})")
        is_unsent = call.method in _CHANGES and not self._transport.changing
        if is_unsent and type(failure) is CloudUnreachable:
            failure = CloudNotAsked(str(failure))
        return Answer(raw(str(failure)), failure.code)

    def _run(self, call: Call) -> object:
        hints = get_type_hints(getattr(CloudApi, call.method))
        del hints["return"]
        types: Any = tuple.__class_getitem__(tuple(hints.values()))
        arguments = msgpack.decode(call.arguments, type=types)
        for name, value in zip(hints, arguments, strict=True):
            # An empty id selects all instances at AWS, and ids become paths at OpenStack.
            if name.endswith("_id") and not re.fullmatch(r"[A-Za-z0-9_-]{1,128}", value):
                raise CloudRefused(f"{value[:128]!r} is not a provider's id")
            if isinstance(value, NewInstance):
                self._transport.begin(value.send_by_s)
        if "send_by_s" in hints:
            *arguments, send_by_s = arguments
            self._transport.begin(send_by_s)
        self._client = self._client or _client(self._setup.account, self._transport)
        return getattr(self._client, call.method)(*arguments)


def _read() -> bytes:
    length = int.from_bytes(sys.stdin.buffer.read(LENGTH_BYTES))
    data = sys.stdin.buffer.read(length)
    if not length or len(data) < length:
        raise EOFError
    return data


def main() -> None:
    # Signals for the replica's whole process group are the replica's to handle.
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    with contextlib.suppress(EOFError, BrokenPipeError):
        worker = Worker(msgpack.decode(_read(), type=Setup))
        while True:
            call = msgpack.decode(_read(), type=Call)
            # Ends this process if the replica has died and cannot enforce the limit.
            signal.alarm(math.ceil(call.limit_s) + 1)
            answer = worker.answer(call)
            signal.alarm(0)
            sys.stdout.buffer.write(framed(answer))
            sys.stdout.buffer.flush()


if __name__ == "__main__":
    main()
