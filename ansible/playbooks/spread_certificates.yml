---
# A part of `rotate_certificates`: copies the cluster's current files to each machine, one at a time.
- name: Update the etcd members
  hosts: novacron_etcd
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles:
    - novacron.cluster.etcd

- name: Update the replicas
  hosts: novacron_controlplane
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles:
    - role: novacron.cluster.controlplane
      controlplane_installed: true
  post_tasks:
    - name: Wait until the replica is back
      ansible.builtin.include_role:
        name: novacron.cluster.controlplane
        tasks_from: health
      vars:
        controlplane_nodes_silent_max: "{{ groups['novacron_agents'] | length }}"
        controlplane_awaits_ovn_copies: true

- name: Update the CA certificate for Prometheus
  hosts: "{{ groups['novacron_monitoring'] | default([]) }}"
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Copy the CA certificate
      ansible.builtin.include_role:
        name: novacron.cluster.monitoring
        tasks_from: ca

- name: Renew the nodes' certificates
  hosts: novacron_agents
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Renew the certificate
      ansible.builtin.include_role:
        name: novacron.cluster.agent
        tasks_from: renew
      when: novacron_rotate_ca | default(false) | bool

# Vaults do not renew their certificates themselves.
- name: Issue new certificates to vaults
  hosts: "{{ groups['novacron_vaults'] | default([]) }}"
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Rejoin the vault
      ansible.builtin.include_role:
        name: novacron.cluster.vault
        tasks_from: join
      vars:
        vault_rejoin: true
