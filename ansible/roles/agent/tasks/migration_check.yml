---
- name: Look for the migration address
  ansible.builtin.command:
    argv: [ip, -oneline, address, show, to, "{{ agent_migration_address }}"]
  register: agent_migration_found
  changed_when: false
  failed_when: false
  check_mode: false

- name: Check that the migration address belongs to this node alone
  ansible.builtin.assert:
    that: agent_migration_faults == []
    fail_msg: "agent_migration_address {{ agent_migration_address }} of {{ inventory_hostname }} {{ agent_migration_faults | join('; it ') }}"
    quiet: true
  vars:
    agent_migration_is_ip: "{{ agent_migration_address is match('(?i)([0-9]{1,3}([.][0-9]{1,3}){3}|[0-9a-f]*:[0-9a-f:]+)$') }}"
    agent_migration_twins: >-
      {{ groups['novacron_agents'] | reject('eq', inventory_hostname) | map('extract', hostvars)
      | selectattr('agent_migration_address', 'defined') | selectattr('agent_migration_address', 'eq', agent_migration_address)
      | map(attribute='inventory_hostname') | list }}
    agent_migration_faults: >-
      {{ ([] if agent_migration_is_ip | bool else ['is not an IP address: write one without a prefix length'])
      + (['is on no interface of the node: correct it, or declare it in agent_interfaces and run the playbook network first']
      if agent_migration_is_ip | bool and not agent_migration_found.stdout else [])
      + (['is also that of ' ~ agent_migration_twins | join(', ') ~ ': give each node its own'] if agent_migration_twins else []) }}
