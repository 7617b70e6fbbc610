#!/usr/bin/python
"""Writes several files of the cluster, such as keys and certificates."""

from __future__ import annotations

DOCUMENTATION = r"""
module: handed_files
short_description: Write cluster keys and certificates
description:
  - Writes the files that kept_files_info has read, each atomically and unreadable for other users.
  - The contents are secret, so the task must set C(no_log).
version_added: 0.3.0
author:
  - NovaCron
options:
  contents:
    description: The content of each file in base64, by name.
    type: dict
    required: true
  files:
    description: The files to write.
    type: list
    elements: dict
    required: true
    suboptions:
      from:
        description: Its name in O(contents).
        type: str
        required: true
      to:
        description: Its path; the directory must exist.
        type: path
        required: true
      group:
        description: Its group.
        type: str
        default: root
      mode:
        description: Its mode.
        type: str
        default: "0640"
attributes:
  check_mode:
    support: full
    description: Reports the files that would be written.
"""

EXAMPLES = r"""
- name: Write the CA's certificate
  novacron.cluster.handed_files:
    contents: "{{ kept.contents }}"
    files:
      - from: ca.crt
        to: /etc/novacron/tls/ca.crt
        mode: "0644"
  no_log: true
"""

RETURN = r"""
written:
  description: The paths of files whose content, mode or group has changed or would change.
  returned: always
  type: list
"""

import base64
import os
import shutil
import tempfile
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule


def main():
    module = AnsibleModule(
        argument_spec={
            "contents": {"type": "dict", "required": True, "no_log": True},
            "files": {
                "type": "list",
                "elements": "dict",
                "required": True,
                "options": {
                    "from": {"type": "str", "required": True},
                    "to": {"type": "path", "required": True},
                    "group": {"type": "str", "default": "root"},
                    "mode": {"type": "str", "default": "0640"},
                },
            },
        },
        supports_check_mode=True,
    )
    written = []
    for file in module.params["files"]:
        content = base64.b64decode(module.params["contents"][file["from"]])
        if _write(module, content, file):
            written.append(file["to"])
    module.exit_json(changed=bool(written), written=written)


def _write(module, content, file):
    """Write one file; return whether it has changed or would change."""
    path = Path(file["to"])
    differs = _content(path) != content
    if differs and not module.check_mode:
        # Only root can read the temporary file; it gets its final mode before it is renamed.
        descriptor, draft = tempfile.mkstemp(dir=path.parent, prefix=".novacron-")
        with os.fdopen(descriptor, "wb") as made:
            made.write(content)
            made.flush()
            os.fsync(made.fileno())
        shutil.chown(draft, "root", file["group"])
        Path(draft).chmod(int(file["mode"], 8))
        module.atomic_move(draft, str(path), keep_dest_attrs=False)
    if differs and module.check_mode:
        return True
    changed = module.set_owner_if_different(str(path), "root", differs)
    changed = module.set_group_if_different(str(path), file["group"], changed)
    return module.set_mode_if_different(str(path), file["mode"], changed)


def _content(path):
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


if __name__ == "__main__":
    main()
