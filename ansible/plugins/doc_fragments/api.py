"""Documents the options that all modules share for NovaCron's API."""

from __future__ import annotations


class ModuleDocFragment:
    DOCUMENTATION = r"""
options:
  endpoint:
    description:
      - The URLs of the replicas. Any replica can respond; if one does not, the next is tried.
      - "Defaults to C(NOVACRON_ENDPOINT) from the environment, separated by commas."
    type: list
    elements: str
  ca:
    description:
      - The file with the cluster's CA certificate, on the machine that runs the task.
      - "Defaults to C(NOVACRON_CA) from the environment."
    type: path
  token:
    description:
      - An API token, such as the API key of a service account.
      - "Defaults to C(NOVACRON_TOKEN) from the environment."
    type: str
  tenant:
    description:
      - The tenant to work in, by name or ID. Defaults to the token's tenant.
      - "Defaults to C(NOVACRON_TENANT) from the environment."
    type: str
    version_added: 0.5.0
  cell:
    description:
      - The cell of a federation to work in. The endpoints are then those of its hub.
      - "Defaults to C(NOVACRON_CELL) from the environment."
    type: str
    version_added: 0.7.0
"""
