"""Runs conda-forge's kube-apiserver and kube-controller-manager on loopback, without a kubelet."""

import contextlib
import json
import shutil
import socket
import subprocess
import time
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from controlplane.cli.kubernetes.kube_api import KubeApi
from controlplane.cli.kubernetes.kubeconfig import find_access
from sdk.errors import ClientError
from tests.contract.store.etcd_process import EtcdCluster
from tests.machine_cache import cached

PACKAGES = ("kubernetes-server=1.34", "kubernetes-client=1.34")
LIMIT_S = 180
_ADMIN_TOKEN = "token-of-the-tests"
_CONTROLLERS = "namespace,podgc,serviceaccount,nodelifecycle,taint-eviction-controller"


def programs() -> Path:
    """Return their directory; call it while the machine's network is reachable."""
    if not shutil.which("micromamba"):
        pytest.skip("needs micromamba, to install Kubernetes from conda-forge")

    def install(directory):
        create = ("micromamba", "create", "-qy", "-p", directory / "env", "-c", "conda-forge")
        subprocess.run([*create, *PACKAGES], check=True)

    return cached("kubernetes", PACKAGES, install) / "env/bin"


class ApiServer:
    """``api`` and ``kubectl`` are an administrator's."""

    def __init__(self, directory, port):
        self.directory, self.port, self.programs = directory, port, programs()
        self.kubeconfig = self.write_kubeconfig("admin", _ADMIN_TOKEN)
        self.api = None

    def write_kubeconfig(self, name, token):
        cluster = {
            "server": f"https://127.0.0.1:{self.port}",
            "certificate-authority": "certs/apiserver.crt",
        }
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        path = self.directory / f"{name}.kubeconfig"
        path.write_text(json.dumps(config))
        return path

    def kubeconfig_of(self, account):
        token = self.kubectl("create", "token", account, "-n", "kube-system", "--duration=24h")
        return self.write_kubeconfig(account, token.strip())

    def kubectl(self, *words, text="", status=0):
        """Return the output; the errors if ``status`` is not 0."""
        options = ("--kubeconfig", self.kubeconfig, "--cache-dir", self.directory / "cache")
        ended = subprocess.run(
            [self.programs / "kubectl", *options, *words],
            input=text,
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )
        assert ended.returncode == status, ended.stdout + ended.stderr
        return ended.stderr if status else ended.stdout

    @contextlib.contextmanager
    def running(self, program, *options):
        with (self.directory / f"{program}.log").open("w") as log:
            process = subprocess.Popen(
                [self.programs / program, *options], cwd=self.directory, stdout=log, stderr=log
            )
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    def controller_manager(self):
        return self.running(
            "kube-controller-manager",
            f"--kubeconfig={self.kubeconfig}",
            f"--controllers={_CONTROLLERS}",
            # No kubelet reports: tests set the conditions of Nodes.
            "--node-monitor-grace-period=1h",
            "--leader-elect=false",
            "--secure-port=0",
        )

    def await_ready(self, process):
        until_s = time.monotonic() + LIMIT_S
        while process.poll() is None and time.monotonic() < until_s:
            with contextlib.suppress(ClientError):
                self.api = self.api or KubeApi(find_access(self.kubeconfig, "", {}))
                self.api.send("GET", "/api/v1/namespaces/default/services/kubernetes")
                self.api.send("GET", "/api/v1/namespaces/kube-system")
                return
            time.sleep(0.2)
        raise AssertionError((self.directory / "kube-apiserver.log").read_text()[-3000:])


@contextlib.contextmanager
def api_server(directory):
    with socket.create_server(("127.0.0.1", 0)) as free:
        server = ApiServer(directory, free.getsockname()[1])
    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    (directory / "accounts.key").write_bytes(key)
    (directory / "tokens.csv").write_text(f"{_ADMIN_TOKEN},admin,1,system:masters\n")
    with (
        EtcdCluster(options=("--unsafe-no-fsync",)) as etcd,
        server.running(
            "kube-apiserver",
            f"--etcd-servers=http://{etcd.endpoints[0]}",
            f"--secure-port={server.port}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--cert-dir=certs",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/16,fd00:96::/112",
            "--service-account-issuer=https://localhost",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
        ) as process,
    ):
        try:
            server.await_ready(process)
            yield server
        finally:
            if server.api is not None:
                server.api.close()
