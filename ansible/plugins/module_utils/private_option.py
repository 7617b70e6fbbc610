"""A module with one dictionary option of which only some values are secret."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.common.validation import check_type_dict

try:
    from ansible.module_utils.secrets import register_secrets
except ImportError:  # older releases of ansible-core read only no_log_values
    register_secrets = None


class PrivateOptionModule(AnsibleModule):
    """Has the option in ``private`` instead of ``params``, so Ansible neither logs nor masks it.

    With ``no_log`` alone, Ansible masks each of its values in all output, such as every "1".
    """

    def __init__(self, option: str, **arguments: Any) -> None:
        self._option = option
        super().__init__(**arguments)
        try:
            self.private = None if self._given is None else check_type_dict(self._given)
        except (TypeError, ValueError):
            self.fail_json(msg=f"{option} must be a dictionary")

    def mask(self, secrets: Iterable[str]) -> None:
        """Mask these values in the result and in the log."""
        self.no_log_values.update(secrets)
        if register_secrets:
            register_secrets(self.no_log_values)

    def _load_params(self) -> None:
        super()._load_params()
        self._given = self.params.pop(self._option, None)
