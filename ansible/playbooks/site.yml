---
# Sets up a whole cluster on machines that have only ssh. Running it again changes nothing.
#
#     ansible-playbook -i inventories/three novacron.cluster.site
- name: Check names and addresses
  hosts: "{{ ['novacron_etcd', 'novacron_controlplane', 'novacron_agents'] + groups['novacron_vaults'] | default([]) }}"
  gather_facts: false
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Check the machine's name and address
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: named

# On all machines before the first one is changed.
- name: Run preflight checks
  hosts: "{{ ['novacron_etcd', 'novacron_controlplane', 'novacron_agents'] + groups['novacron_vaults'] | default([]) }}"
  gather_facts: false
  tags: [always]
  tasks:
    - name: Check that NovaCron can run safely on the machine
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: machine

- name: Install Python
  hosts: "{{ ['novacron_etcd', 'novacron_controlplane', 'novacron_agents'] + groups['novacron_vaults'] | default([]) }}"
  gather_facts: false
  tags: [always]
  tasks:
    - name: Install Python if it is missing
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: python

- name: Check the machines
  hosts: "{{ ['novacron_etcd', 'novacron_controlplane', 'novacron_agents'] + groups['novacron_vaults'] | default([]) }}"
  tags: [always]
  tasks:
    - name: Check the variables and the distribution
      ansible.builtin.assert:
        that:
          - novacron_address is defined
          - novacron_version is defined
          - novacron_archive_dir is defined
          - ansible_facts.distribution == 'Debian'
          - ansible_facts.distribution_major_version is version('12', '>=')
        fail_msg: >-
          {{ inventory_hostname }} needs Debian 12 or 13. The inventory must set novacron_address (the machine's
          address for others), novacron_version and novacron_archive_dir (the directory with the archives from `./dev
          build`)
        quiet: true

    - name: Check an address that depends on facts
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: named

    - name: Check the settings of the watchdog
      ansible.builtin.include_role:
        name: novacron.cluster.watchdog
        tasks_from: check

    - name: Refuse a downgrade
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: forward

# On all machines before the first one is changed.
- name: Check the OVN prerequisites
  hosts: novacron_controlplane:novacron_agents
  gather_facts: false
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Report node and replica errors together
      block:
        - name: Check that OVN can be set up on, or removed from, the node
          ansible.builtin.include_role:
            name: novacron.cluster.agent
            tasks_from: ovn_check
          when: inventory_hostname in groups['novacron_agents']
      always:
        - name: Check that the replica can serve the OVN databases
          ansible.builtin.include_role:
            name: novacron.cluster.controlplane
            tasks_from: ovn_check
          when: inventory_hostname in groups['novacron_controlplane']

- name: Install the control plane
  hosts: novacron_controlplane
  gather_facts: false
  tags: [controlplane, pki, etcd]
  tasks:
    - name: Install the control plane
      ansible.builtin.include_role:
        name: novacron.cluster.controlplane
        tasks_from: install

- name: Create the cluster's CAs and certificates
  hosts: novacron_controlplane[0]
  gather_facts: false
  tags: [pki]
  roles:
    - novacron.cluster.pki

- name: Set up etcd
  hosts: novacron_etcd
  gather_facts: false
  tags: [etcd]
  roles:
    - novacron.cluster.etcd

- name: Set up the control plane
  hosts: novacron_controlplane
  gather_facts: false
  tags: [controlplane]
  roles:
    - novacron.cluster.controlplane

- name: Set up nodes
  hosts: novacron_agents
  gather_facts: false
  tags: [agent]
  roles:
    - novacron.cluster.agent

- name: Set up the watchdog daemons
  ansible.builtin.import_playbook: watchdog.yml
  vars:
    # etcd's members too, since one may have been an arbiter.
    watchdog_hosts: "{{ ['novacron_agents', 'novacron_etcd'] + groups['novacron_arbiters'] | default([]) }}"

- name: Set up vaults
  hosts: "{{ groups['novacron_vaults'] | default([]) }}"
  gather_facts: false
  tags: [vault]
  roles:
    - novacron.cluster.vault

# After the nodes, which need them for as long as they have OVN.
- name: Remove the OVN databases where they are disabled
  hosts: novacron_controlplane
  gather_facts: false
  tags: [controlplane]
  tasks:
    - name: Remove the OVN database packages
      ansible.builtin.include_role:
        name: novacron.cluster.controlplane
        tasks_from: ovn_remove

- name: Test the tunnels
  hosts: novacron_agents
  gather_facts: false
  tags: [agent, tunnels]
  tasks:
    - name: Test that nodes with OVN reach each other and the replicas
      ansible.builtin.include_role:
        name: novacron.cluster.agent
        tasks_from: tunnels
      when: not ansible_check_mode

- name: Compare the nodes' interfaces with their declarations
  hosts: novacron_agents
  gather_facts: false
  tags: [network]
  tasks:
    - name: Report differences
      ansible.builtin.include_role:
        name: novacron.cluster.network
        tasks_from: report
        apply:
          tags: [network]
      when: agent_interfaces | default({}, true) | length > 0 or agent_interface_overrides | default({}, true) | length > 0
