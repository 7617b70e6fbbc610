---
# The paths go into AppArmor's rules and systemd's units. An error in the former keeps every guest from starting.
- name: Check the storage settings
  ansible.builtin.assert:
    that: agent_bad_paths + agent_bad_mounts == []
    fail_msg: >-
      {% if agent_bad_paths %}Not valid in agent_pool_roots or agent_pool_mounts: {{ agent_bad_paths | join(', ') }}.
      Use absolute paths of letters, digits, '.', '_' and '-', without a trailing slash.{% endif %}
      {% if agent_bad_mounts %}The options of {{ agent_bad_mounts | join(', ') }} must not contain secret= (use
      secretfile=, as all users can read units), nolock or local_lock (disk leases need the server's locks).{% endif %}
    quiet: true
  vars:
    agent_bad_paths: >-
      {{ (agent_pool_roots + agent_pool_mounts | map(attribute='path') | list)
      | reject('match', '(/[A-Za-z0-9_][A-Za-z0-9_.-]*)+$') | list }}
    agent_bad_mounts: >-
      {{ agent_pool_mounts | selectattr('options', 'defined')
      | selectattr('options', 'search', '(^|,)(secret=|nolock|local_lock=(all|posix))') | map(attribute='path') | list }}
