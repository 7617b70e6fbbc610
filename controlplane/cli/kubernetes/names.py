"""Names what the controller and its manifests have in common."""

from __future__ import annotations

from msgspec import Struct

# The top-level domain is reserved for private use, so nobody else has this API group.
GROUP = "novacron.internal"
VERSION = "v1alpha1"
# For the service account and the Lease.
SYSTEM_NAMESPACE = "kube-system"
# The VMs with this label, and the cluster's name as its value, are the cluster's nodes.
VM_LABEL = "kubernetes"
# Each custom resource, with its kind in the SDK.
RESOURCE_KINDS = {
    "Network": "network",
    "SecurityGroup": "security-group",
    "Template": "template",
    "Vm": "vm",
    "VmGroup": "vm-group",
    "Volume": "volume",
}


class Settings(Struct, frozen=True, kw_only=True):
    """``name`` is the Kubernetes cluster's; ``namespaces`` have the custom resources to serve.

    New floating IPs come from the network ``outside``. ``router`` is for a tenant with several.
    Only the VMs that also have the ``backend_labels`` get the connections of Services.
    """

    name: str
    outside: str = ""
    router: str = ""
    namespaces: tuple[str, ...] = ()
    backend_labels: dict[str, str] = {}

    @property
    def selector(self) -> dict[str, str]:
        return self.backend_labels | {VM_LABEL: self.name}

    @property
    def security_group(self) -> str:
        return f"kubernetes-{self.name}"

    @property
    def account(self) -> str:
        """The name of the service account, its roles and the Lease."""
        return f"novacron-{self.name}"


def plural_of(kind: str) -> str:
    return f"{kind.lower()}s"
