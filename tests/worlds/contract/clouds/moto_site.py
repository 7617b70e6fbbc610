"""Runs moto as AWS, with the IAM policy of the manual and with the ClientToken that moto lacks."""

from __future__ import annotations

import contextlib
import json
import re
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any
from urllib.parse import urlencode

import boto3
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials

from shared.parts.cloud_instance import Account, CloudNic
from tests.lab.own_network import own_network
from tests.source_tree import ROOT
from tests.worlds.contract.clouds.ebs_double import EbsDouble, aws_error
from tests.worlds.contract.clouds.proxy import Request, Response, fault_proxy, forward
from tests.worlds.contract.clouds.site import Offer, Site

PORT, REGION = 9500, "eu-central-1"
_ENVIRONMENT = {
    # Two users, each with a policy and a key; all later requests are checked.
    "INITIAL_NO_AUTH_ACTION_COUNT": "6",
    "MOTO_EC2_ENABLE_INSTANCE_TYPE_VALIDATION": "true",
    "AWS_EC2_METADATA_DISABLED": "true",
}
_ALL = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}]}


@dataclass(kw_only=True)
class MotoSite(Site):
    """``ec2`` and ``iam`` are an administrator's clients, which bypass the proxy."""

    ec2: Any
    iam: Any
    ebs: EbsDouble


def documented_policy() -> dict[str, Any]:
    """Return the statements of all policies in the manual."""
    page = (ROOT / "docs" / "cloud-credentials.md").read_text()
    policies = [json.loads(text) for text in re.findall("```json(.*?)```", page, re.DOTALL)]
    return policies[0] | {"Statement": [each for one in policies for each in one["Statement"]]}


def _signed(key: dict[str, str], form: dict[str, str]) -> Request:
    headers = {"Content-Type": "application/x-www-form-urlencoded", "Host": f"127.0.0.1:{PORT}"}
    request = AWSRequest("POST", f"http://127.0.0.1:{PORT}/", headers, urlencode(form).encode())
    credentials = Credentials(key["AccessKeyId"], key["SecretAccessKey"])
    SigV4Auth(credentials, "ec2", REGION).add_auth(request)
    return Request("POST", "/", dict(request.headers), request.data)


def key_of_new_user(iam: Any, name: str, policy: dict[str, Any]) -> str:
    """Return what `aws iam create-access-key` prints."""
    iam.create_user(UserName=name)
    iam.put_user_policy(UserName=name, PolicyName=name, PolicyDocument=json.dumps(policy))
    return json.dumps({"AccessKey": iam.create_access_key(UserName=name)["AccessKey"]}, default=str)


class _WithTokens:
    """Makes RunInstances idempotent, and returns each instance's token."""

    def __init__(self) -> None:
        self._answers: dict[str, Response] = {}
        self._tokens: dict[bytes, bytes] = {}

    def __call__(self, request: Request) -> Response:
        token = request.form.get("ClientToken", "")
        if len(token) > 64:
            return aws_error(400, "InvalidParameterValue", "The client token is too long.")
        if request.action == "TerminateInstances":
            # moto fails on a terminated instance's NIC; AWS documents the call as idempotent.
            response = self._answers.get(request.form["InstanceId.1"]) or forward(PORT, request)
            if response.status == 200:
                self._answers[request.form["InstanceId.1"]] = response
            return response
        response = self._answers.get(token) or forward(PORT, request)
        if token and (created := re.search(rb"<instanceId>(.*?)<", response.body)):
            self._answers[token], self._tokens[created[1]] = response, token.encode()
        if request.action == "DescribeInstances":
            response.body = re.sub(rb"<clientToken>.*?</clientToken>", b"", response.body)
            response.body = re.sub(
                rb"<instanceId>(.*?)</instanceId>", self._with_token, response.body
            )
        return response

    def _with_token(self, found: re.Match[bytes]) -> bytes:
        return b"%s<clientToken>%s</clientToken>" % (found[0], self._tokens.get(found[1], b""))


@contextlib.contextmanager
def moto_site(listener: socket.socket | None = None) -> Iterator[MotoSite]:
    """Run moto. Meanwhile this thread, and all that it starts, has no route out.

    ``listener`` is the proxy's socket, for callers in another network namespace.
    """
    command = (sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(PORT))
    quiet = subprocess.DEVNULL
    with (
        own_network(),
        subprocess.Popen(command, env=_ENVIRONMENT, stdout=quiet, stderr=quiet) as moto,
        contextlib.ExitStack() as stack,
    ):
        stack.callback(moto.kill)
        await_port(PORT, moto)

        def client(service: str, key: dict[str, str]) -> Any:
            session = boto3.Session(key["AccessKeyId"], key["SecretAccessKey"], None, REGION)
            url, direct = f"http://127.0.0.1:{PORT}", Config(proxies={})
            made = session.client(service, endpoint_url=url, config=direct)
            return stack.enter_context(contextlib.closing(made))

        anybody = client("iam", {"AccessKeyId": "setup", "SecretAccessKey": "setup"})
        admin = json.loads(key_of_new_user(anybody, "admin", _ALL))["AccessKey"]
        key = key_of_new_user(anybody, "novacron", documented_policy())
        allowed = set(re.findall(r'"(?:ec2|ebs):(\w+)"', json.dumps(documented_policy())))
        ec2 = client("ec2", admin)
        ebs = EbsDouble(_WithTokens(), ec2, partial(_signed, admin), allowed)
        proxy = stack.enter_context(fault_proxy(ebs, listener=listener))
        secret = json.loads(key)["AccessKey"]["SecretAccessKey"]
        yield MotoSite(
            account=Account(
                url=f"aws://{REGION}", region=REGION, endpoint=f"http://{proxy.host}", key=key
            ),
            wrong_key=key.replace(secret, "wrong"),
            offer=_offer(ec2),
            proxy=proxy,
            creating="RunInstances",
            listing="DescribeInstances",
            fetching="DescribeInstances",
            throttled=aws_error(503, "RequestLimitExceeded"),
            failed=aws_error(500, "InternalError"),
            ec2=ec2,
            ebs=ebs,
            iam=client("iam", admin),
        )


def await_port(port: int, server: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + 180
    while True:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        assert server.poll() is None, f"{server.args} has ended"
        assert time.monotonic() < deadline, f"{server.args} does not listen"
        time.sleep(0.05)


def _offer(ec2: Any) -> Offer:
    images = ec2.describe_images(Owners=["amazon"])["Images"]
    subnet = ec2.describe_subnets()["Subnets"][0]["SubnetId"]
    group = ec2.describe_security_groups()["SecurityGroups"][0]["GroupId"]
    return Offer(
        type="t3.small",
        image=next(image["ImageId"] for image in images if image["RootDeviceType"] == "ebs"),
        nic=CloudNic(network=subnet, groups=(group,)),
        unknown_instance="i-0123456789abcdef0",
    )
