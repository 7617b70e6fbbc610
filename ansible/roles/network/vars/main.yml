---
network_interfaces: "{{ agent_interfaces | default({}, true) | combine(agent_interface_overrides | default({}, true), recursive=true) }}"
# The cluster reaches the node at these addresses, so a change must not take them away.
network_kept:
  novacron_address: "{{ novacron_address }}"
  agent_address: "{{ agent_address | default('') }}"
  agent_ovn_address: "{{ agent_ovn_address | default('') }}"
  agent_migration_address: "{{ agent_migration_address | default('') }}"
# The machine with the initial admin token, so that this token is never copied.
network_keeper: "{{ groups['novacron_controlplane'] | first }}"
network_urls: >-
  {{ groups['novacron_controlplane'] | map('extract', hostvars, 'novacron_address') | map('novacron.cluster.in_url', 8443) }}
network_pki_dir: "{{ agent_pki_dir | default('/etc/novacron/pki') }}"
network_is_in_cluster: "{{ network_plan.node | length > 0 or network_plan.has_member }}"
# A rollback takes seconds, but a switch may need another minute to open its port.
network_return_s: "{{ network_rollback_s | int + 180 }}"
network_summary: >-
  {{ network_plan.changes | default(['only the files change'], true)
  + ['needs a drain, because of ' ~ network_plan.disturbed | join(', ') if network_plan.disturbed else 'needs no drain'] }}
