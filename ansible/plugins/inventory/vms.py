"""Provides NovaCron's VMs as an Ansible inventory."""

from __future__ import annotations

DOCUMENTATION = r"""
name: vms
short_description: Dynamic inventory of NovaCron VMs
description:
  - Lists VMs through the API, and groups them by their properties.
  - A VM at a cloud has the variable C(novacron_cloud), is in the group C(cloud_NAME), and is
    reached at its public address if it has one.
  - The file's name must end in C(novacron.yml) or C(novacron.yaml).
version_added: 0.3.0
author:
  - NovaCron
extends_documentation_fragment:
  - constructed
options:
  plugin:
    description: The name of this plugin.
    required: true
    choices: [novacron.cluster.vms]
  endpoint:
    description: The URLs of the replicas.
    type: list
    elements: str
    env: [{name: NOVACRON_ENDPOINT}]
    required: true
  ca:
    description: The file with the cluster's CA certificate.
    type: path
    env: [{name: NOVACRON_CA}]
    required: true
  token:
    description: An API token.
    type: str
    env: [{name: NOVACRON_TOKEN}]
    required: true
  tenant:
    description: The tenant whose VMs to list, by name or ID. Defaults to the token's tenant.
    type: str
    env: [{name: NOVACRON_TENANT}]
    version_added: 0.5.0
  cell:
    description: The cell of a federation whose VMs to list, through its hub.
    type: str
    env: [{name: NOVACRON_CELL}]
    version_added: 0.7.0
  phases:
    description: Include only VMs in one of these phases; an empty list includes all.
    type: list
    elements: str
    default: [Running]
"""

EXAMPLES = r"""
# prod.novacron.yml
plugin: novacron.cluster.vms
keyed_groups:
  - key: novacron_node
    prefix: node
  - key: novacron_labels.tier
    prefix: tier
"""

from ansible.errors import AnsibleParserError
from ansible_collections.novacron.cluster.plugins.module_utils.api import (
    REQUIRED,
    Api,
    ApiError,
)

from ansible.plugins.inventory import BaseInventoryPlugin, Constructable


class InventoryModule(BaseInventoryPlugin, Constructable):
    NAME = "novacron.cluster.vms"

    def verify_file(self, path):
        return super().verify_file(path) and path.endswith(("novacron.yml", "novacron.yaml"))

    def parse(self, inventory, loader, path, cache=True):
        super().parse(inventory, loader, path, cache)
        self._read_config_data(path)
        api = Api(*(self.get_option(name) for name in (*REQUIRED, "tenant", "cell")))
        try:
            vms = api.items("vms")
            nodes = self._nodes(api)
        except ApiError as error:
            raise AnsibleParserError(f"{path}: {error}") from error
        phases = self.get_option("phases")
        for vm in vms:
            if not phases or vm["status"]["phase"] in phases:
                self._add(vm, nodes)

    def _nodes(self, api):
        """Return the names of nodes by ID; none for the account of a tenant, which sees no node."""
        try:
            return {node["id"]: node["name"] for node in api.items("nodes")}
        except ApiError as error:
            if error.status != 403:
                raise
            return {}

    def _add(self, vm, nodes):
        name = self.inventory.add_host(vm["name"])
        addresses = vm["status"]["addresses"]
        cloud = vm.get("cloud") or {}
        facts = {
            "novacron_id": vm["id"],
            "novacron_phase": vm["status"]["phase"],
            "novacron_node": nodes.get(vm["status"]["node"]),
            "novacron_cloud": cloud.get("name"),
            "novacron_labels": vm["labels"],
            "novacron_addresses": addresses,
        }
        if addresses:
            facts["ansible_host"] = (cloud.get("public_addresses") or addresses)[0]
        if cloud:
            group = "cloud_" + cloud["name"].replace("-", "_").replace(".", "_")
            self.inventory.add_child(self.inventory.add_group(group), name)
        for key, value in facts.items():
            self.inventory.set_variable(name, key, value)
        strict = self.get_option("strict")
        self._set_composite_vars(self.get_option("compose"), facts, name, strict=strict)
        self._add_host_to_composed_groups(self.get_option("groups"), facts, name, strict=strict)
        self._add_host_to_keyed_groups(self.get_option("keyed_groups"), facts, name, strict=strict)
