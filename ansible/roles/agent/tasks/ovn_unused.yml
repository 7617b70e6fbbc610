---
# The cluster knows stopped VMs and those that are about to arrive; `ovn_look.yml` has asked the node's libvirt. Runs on
# the machine with the initial admin token, so that this token is never copied. 3 means: no such node.
- name: Ask the cluster for the node's VMs in overlay networks
  ansible.builtin.shell:
    cmd: >-
      NOVACRON_TOKEN=$(cat {{ agent_pki_dir | quote }}/admin.token)
      /opt/novacron/current/controlplane/bin/novacron node show {{ agent_node_name | quote }} -o json
  environment:
    NOVACRON_ENDPOINT: "{{ agent_controlplane_urls | join(',') }}"
    NOVACRON_CA: "{{ agent_pki_dir }}/ca.crt"
  delegate_to: "{{ groups['novacron_controlplane'] | first }}"
  register: agent_ovn_asked
  until: >-
    not agent_ovn_withdrawn | default(false) or agent_ovn_asked.rc | default(1) == 3
    or agent_ovn_asked.rc | default(1) == 0 and not (agent_ovn_asked.stdout | from_json).inventory.ovn | default(none)
  retries: 30
  delay: 1
  changed_when: false
  ignore_errors: true
  ignore_unreachable: true
  check_mode: false

- name: Check that no VM needs OVN there
  ansible.builtin.assert:
    that: agent_ovn_objections | length == 0
    fail_msg: >-
      OVN cannot be removed from {{ inventory_hostname }}: {{ agent_ovn_objections | join('; ') }}. Fix this and run this playbook
      again, or set agent_ovn to true
    quiet: true
  vars:
    agent_ovn_status: "{{ agent_ovn_asked.rc | default(1) }}"
    agent_ovn_view: "{{ agent_ovn_asked.stdout | from_json if agent_ovn_status | int == 0 else {} }}"
    # Release 0.5 has no such fields, and no such VMs.
    agent_ovn_vms: "{{ agent_ovn_view.ovn.vms | default(0) }}"
    agent_ovn_objections: >-
      {{ (['cannot query the cluster for its VMs (' ~ agent_ovn_asked.stderr | default(agent_ovn_asked.msg, true) | trim ~ ')']
      if agent_ovn_status | int not in (0, 3) else [])
      + (['VMs in overlay networks are on it or migrating to it (' ~ agent_ovn_vms ~ '): move them away (novacron node drain '
      ~ agent_node_name ~ '), or remove their NICs (novacron vm nic rm) and start them once'] if agent_ovn_vms | int else [])
      + (['its agent has not yet reported that it no longer accepts VMs in overlay networks']
      if agent_ovn_withdrawn | default(false) and agent_ovn_view.inventory.ovn | default(none) else [])
      + agent_ovn_node.faults }}
