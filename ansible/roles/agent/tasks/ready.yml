---
# Runs on the machine with the initial admin token, so that this token is never copied.
- name: Wait until the node is connected
  ansible.builtin.shell:
    cmd: >-
      NOVACRON_TOKEN=$(cat {{ agent_pki_dir | quote }}/admin.token)
      /opt/novacron/current/controlplane/bin/novacron node show {{ agent_node_name | quote }} -o json
  environment:
    NOVACRON_ENDPOINT: "{{ agent_controlplane_urls | join(',') }}"
    NOVACRON_CA: "{{ agent_pki_dir }}/ca.crt"
  delegate_to: "{{ groups['novacron_controlplane'] | first }}"
  register: agent_node
  until: >-
    agent_node.rc == 0
    and (agent_node.stdout | from_json).state == 'ready'
    and (agent_node.stdout | from_json).inventory.versions.agent == novacron_version
  retries: 60
  delay: 1
  changed_when: false
  when: not ansible_check_mode
