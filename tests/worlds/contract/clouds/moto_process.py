"""Runs moto behind its proxy in a process of its own, for a lab or a benchmark.

with moto_process("10.0.0.1", prefix=("ip", "netns", "exec", "outside")) as aws:
    aws.call("write_volume", instance_id, "disk.raw")

The proxy listens in the network namespace of that process; moto has one without a route out.
"""

from __future__ import annotations

import contextlib
import json
import operator
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from shared.parts.cloud_instance import Account
from tests.source_tree import ROOT
from tests.worlds.contract.clouds.moto_site import MotoSite, moto_site
from tests.worlds.contract.clouds.site import Offer


class MotoProcess:
    """``host`` is the entry for ``[clouds] hosts``, which also needs ``allow_http``."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self.account, self.offer, self.host = msgspec.json.decode(
            process.stdout.readline(), type=tuple[Account, Offer, str]
        )

    def call(self, method: str, *arguments: object, **options: object) -> Any:
        """Call a method of ``EbsDouble``; or ``ec2.METHOD``, as an administrator.

        ``forget`` drops the requests that the proxy keeps; ``set`` sets the double's attributes.
        """
        print(json.dumps([method, arguments, options], default=str), file=self._process.stdin)
        self._process.stdin.flush()
        return json.loads(self._process.stdout.readline())


@contextlib.contextmanager
def moto_process(address: str = "127.0.0.1", prefix: Sequence[str] = ()) -> Iterator[MotoProcess]:
    """``prefix`` is a command that enters another network namespace."""
    command, pipe = (*prefix, sys.executable, "-m", __name__, address), subprocess.PIPE
    # It ends with its standard input.
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, cwd=ROOT) as process:
        yield MotoProcess(process)


def _answer(site: MotoSite, method: str, arguments: list[Any], options: dict[str, Any]) -> object:
    if method == "forget":
        return site.proxy.reset()
    if method == "set":
        return vars(site.ebs).update(options)
    return operator.attrgetter(method if "." in method else f"ebs.{method}")(site)(
        *arguments, **options
    )


def main() -> None:
    with moto_site(socket.create_server((sys.argv[1], 0), backlog=64)) as site:
        print(msgspec.json.encode((site.account, site.offer, site.proxy.host)).decode(), flush=True)
        for line in sys.stdin:
            print(json.dumps(_answer(site, *json.loads(line)), default=str), flush=True)


if __name__ == "__main__":
    main()
