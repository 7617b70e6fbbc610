#!/usr/bin/python
"""Makes an object of any kind match its declared fields, with the engine of the Python SDK."""

from __future__ import annotations

DOCUMENTATION = r"""
module: novacron_object
short_description: Create, change or delete an object of any kind
version_added: 0.7.0
description:
  - Makes an object match its declared fields, by the rules of C(novacron apply). A field that is
    not declared is not managed.
  - An object that holds data, such as a VM, a volume or an image, is never replaced. A protected
    object is never deleted.
  - Fields that the API does not return, such as passwords and cloud-init data, are used only to
    create the object.
requirements:
  - novacron-client, on the machine that runs the task
options:
  kind:
    description: The kind of object, such as C(vm), C(network), C(volume) or C(security-group).
    type: str
    required: true
  name:
    description: The object's name; for a floating IP, its address.
    type: str
    required: true
  fields:
    description:
      - The other fields of the API's create request, and those that only a later request can
        set, such as C(protected).
      - The type of each field decides how its value is read, so V("2") is a number of vCPUs, and
        V(12) the text of a label. Quote text that YAML would change, such as V(1.10) or V(yes).
      - They are not logged. Diffs show them without secrets.
    type: dict
    default: {}
  state:
    description:
      - V(absent) deletes the object with its data, and ignores O(fields).
      - A deleted VM or volume can usually be undeleted for a while.
    type: str
    choices: [present, absent]
    default: present
  allow_stop:
    description: Allow shutting a VM down for a change; it is started again afterwards.
    type: bool
    default: false
  allow_replace:
    description:
      - Allow deleting and creating again an object without data, if a field cannot change in place.
      - Also allows lowering the count of a VM group, which deletes members.
    type: bool
    default: false
  timeout:
    description: Seconds to wait for each creation, change or deletion, which then continues.
    type: int
    default: 600
extends_documentation_fragment:
  - novacron.cluster.api
attributes:
  check_mode:
    description: Only reads and sends dry runs, so it also works with a plan-only API key.
    support: full
  diff_mode:
    description: Shows the fields that change.
    support: full
author:
  - NovaCron
"""

EXAMPLES = r"""
- name: Declare a network
  novacron.cluster.novacron_object:
    kind: network
    name: lan
    fields: {bridge: br0, vlan: 20}

- name: Declare a VM, and restart it if its size changes
  novacron.cluster.novacron_object:
    kind: vm
    name: web-1
    fields:
      flavor: small
      spec:
        disks: [{name: root, source: {image: debian-13}}]
        nics: [{network: lan}]
    allow_stop: true

- name: Create an API key, whose token is returned only once
  novacron.cluster.novacron_object:
    kind: api-key
    name: plans
    fields: {service_account: ci, plan_only: true}
  no_log: true
  register: plan_key
"""

RETURN = r"""
object:
  description: The object as the API shows it; in check mode as it is before the change.
  returned: success, and null if the object does not exist
  type: dict
secrets:
  description: What the API returns only at the creation, such as the C(token) of an API key.
  returned: success; such a creation is refused unless the task has C(no_log)
  type: dict
problem:
  description: The API's problem, with its C(code).
  returned: when the API refuses a request, or an operation fails
  type: dict
"""

import re
import traceback
from pathlib import Path

from ansible.module_utils.basic import missing_required_lib
from ansible_collections.novacron.cluster.plugins.module_utils.api import (
    ARGUMENTS,
    bare_token,
    require_connection,
)
from ansible_collections.novacron.cluster.plugins.module_utils.private_option import (
    PrivateOptionModule,
)

try:
    import msgspec
    from novacron_client import objects
    from novacron_client.errors import ClientError, ProblemError
    from novacron_client.objects import ChangeRefused, Effect, dry_runs
    from novacron_client.objects.conversion import converted
    from novacron_client.objects.references import references
    from novacron_client.objects.shapes import pointer_of
    from novacron_client.objects.validation import nearest
    from novacron_client.transport import Transport
except ImportError:
    IMPORT_ERROR = traceback.format_exc()
else:
    IMPORT_ERROR = None

HIDDEN = "(hidden)"
# The user and the query of a URL may be a password, whatever field holds the URL.
URL = re.compile(r"^(\w+://)(?:[^/]*:[^/]*@)?([^?]*).*", re.DOTALL)


class ObjectTask:
    """One run of the module; ``result`` is also valid after a failure."""

    def __init__(self, module, kind, fields):
        self.module = module
        self.kind = kind
        self.fields = fields
        self.timeout_s = module.params["timeout"]
        self.inventory = None
        self.result = {"changed": False, "secrets": {}}

    def run(self):
        is_wanted = self.module.params["state"] == "present"
        if is_wanted and (errors := self.kind.validate(self.fields)):
            raise ChangeRefused("; ".join(f"{error.pointer}: {error.message}" for error in errors))
        self.inventory = objects.Inventory(_transport(self.module.params))
        view = self.kind.find(self.inventory, self.fields)
        if view is None:
            view = self._create() if is_wanted else None
        else:
            view = self._change(view) if is_wanted else self._delete(view)
        self.result |= {"object": view, "changed": "diff" in self.result}

    def _create(self):
        self._check_creation()
        if self.module.check_mode:
            self._check_verdict(dry_runs.try_creation(self.inventory, self.kind, self.fields))
        return self._send_creation() if self._begin({}, self._shown(self.fields)) else None

    def _delete(self, view):
        self._check_deletion(view)
        if not self._begin(self._shown(self.kind.describe(self.inventory, view)), {}):
            return view
        objects.delete(self.inventory, self.kind, view["id"], self.timeout_s)
        return None

    def _change(self, view):
        if obstacle := self.kind.obstacle(view):
            raise ChangeRefused(obstacle)
        changes = self.kind.compare(self.inventory, self.fields, view)
        if refusals := [refusal for refusal in map(self._refusal, changes) if refusal]:
            raise ChangeRefused("; ".join(refusals))
        replaces = any(change.effect is Effect.REPLACE for change in changes)
        subject = (self.inventory, self.kind, self.fields)
        if replaces:
            self._check_deletion(view)
            self._check_creation()
            if loss := self.kind.replacement_obstacle(self.inventory, view):
                raise ChangeRefused(loss)
            self._check_verdict(dry_runs.try_creation(*subject, view["id"]))
        elif changes and self.module.check_mode:
            self._check_verdict(dry_runs.try_change(*subject, view, changes))
        before = {change.pointer: self._value(change.path, change.old) for change in changes}
        after = {change.pointer: self._value(change.path, change.new) for change in changes}
        # Values that differ only in what is hidden would look unchanged.
        after |= {key: f"{value} (changed)" for key, value in after.items() if value == before[key]}
        if not changes or not self._begin(before, after):
            return view
        if replaces:
            objects.delete(self.inventory, self.kind, view["id"], self.timeout_s)
            self.result["changed"] = True  # also if the creation fails
            return self._send_creation()
        return objects.update(self.inventory, self.kind, self.fields, view, changes, self.timeout_s)

    def _send_creation(self):
        created = objects.create(self.inventory, self.kind, self.fields)
        self.result["changed"] = True  # also if the wait fails
        if self.module.no_log:
            self.result["secrets"] = created.secrets
        return objects.finish(self.inventory, self.kind, self.fields, created, self.timeout_s)

    def _refusal(self, change):
        """Return why the task may not make a change; empty if it may."""
        option = "allow_stop" if change.effect is Effect.STOP else "allow_replace"
        if change.effect is Effect.REPLACE and self.kind.holds_data:
            return f"{change.pointer}: {change.reason}, and what holds data is never replaced"
        if change.effect is Effect.IN_PLACE or self.module.params[option]:
            return ""
        return f"{change.pointer}: {change.reason or 'stops the VM'} (set {option} to allow it)"

    def _check_creation(self):
        if obstacle := self.kind.creation_obstacle(self.fields):
            raise ChangeRefused(obstacle)
        if (generated := self.kind.generated_secrets(self.fields)) and not self.module.no_log:
            raise ChangeRefused(
                f"its creation returns a secret once ({', '.join(generated)}): set no_log on the "
                "task, register the result, and save its secrets"
            )

    def _check_verdict(self, verdict):
        """Refuse what the API would. In check mode, earlier tasks have not made their changes."""
        objections = verdict.objections
        if self.module.check_mode:
            named = [path for path, _, _ in references(self.fields)]
            objections = [
                found
                for found in objections
                if found.code not in dry_runs.CONFLICTS
                and not dry_runs.may_go_away(
                    found, self.kind, self.fields, named, awaits_others=True
                )
            ]
        if objections:
            texts = (f"{pointer_of(found.path) or '/'}: {found.message}" for found in objections)
            raise ChangeRefused("; ".join(texts))

    def _check_deletion(self, view):
        if view.get("protected"):
            raise ChangeRefused("is protected from deletion: first set protected to false")

    def _begin(self, before, after):
        """Record a change, and return whether it is to be made."""
        self.result["diff"] = {"before": before, "after": after}
        return not self.module.check_mode

    def _shown(self, fields):
        return {name: self._value((name,), value) for name, value in fields.items()}

    def _value(self, path, value):
        if value and path[0] in self.kind.secrets:
            return HIDDEN
        return _without_url_secrets(self.kind.masked(value, path))


def _without_url_secrets(value):
    if isinstance(value, dict):
        return {key: _without_url_secrets(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_without_url_secrets(item) for item in value]
    return URL.sub(r"\1\2", value) if isinstance(value, str) else value


def _texts(value):
    if isinstance(value, dict):
        return {text for item in value.values() for text in _texts(item)}
    return {value} if value and isinstance(value, str) else set()


def _transport(params):
    try:
        ca_pem = Path(params["ca"]).read_text(encoding="utf-8-sig")
    except (OSError, ValueError) as error:
        raise ClientError(f"cannot read the CA certificate {params['ca']}: {error}") from None
    token, tenant = bare_token(params["token"]), params["tenant"] or ""
    cell = params["cell"] or ""
    transport = Transport(params["endpoint"], token, ca_pem=ca_pem, tenant=tenant, cell=cell)
    transport.check_version()
    return transport


def main():
    module = PrivateOptionModule(
        "fields",
        argument_spec={
            **ARGUMENTS,
            "kind": {"type": "str", "required": True},
            "name": {"type": "str", "required": True},
            # Ansible logs the options before the kind says which fields are secret.
            "fields": {"type": "dict", "default": {}, "no_log": True},
            "state": {"type": "str", "choices": ["present", "absent"], "default": "present"},
            "allow_stop": {"type": "bool", "default": False},
            "allow_replace": {"type": "bool", "default": False},
            "timeout": {"type": "int", "default": 600},
        },
        supports_check_mode=True,
    )
    if IMPORT_ERROR:
        module.fail_json(msg=missing_required_lib("novacron-client"), exception=IMPORT_ERROR)
    require_connection(module)
    kind_name, name = module.params["kind"], module.params["name"]
    kind = objects.KINDS.get(kind_name)
    if kind is None:
        module.fail_json(msg=f"there is no kind {kind_name!r}; {nearest(kind_name, objects.KINDS)}")
    fields = converted(module.private or {}, kind.shape)
    module.mask(_texts({secret: fields.get(secret) for secret in kind.secrets}))
    if not name or fields.get(kind.identity, name) != name:
        module.fail_json(msg=f"name must not be empty, or differ from fields.{kind.identity}")
    task = ObjectTask(module, kind, {kind.identity: name, **fields})
    try:
        task.run()
    except ClientError as error:
        if isinstance(error, ProblemError):
            task.result["problem"] = msgspec.to_builtins(error.problem)
        module.fail_json(msg=f"{kind_name} {name}: {error}", **task.result)
    module.exit_json(**task.result)


if __name__ == "__main__":
    main()
