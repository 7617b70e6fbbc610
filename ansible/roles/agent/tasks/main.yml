---
- name: Check the OVN prerequisites
  ansible.builtin.include_tasks: ovn_check.yml

- name: Check the storage settings
  ansible.builtin.import_tasks: storage_check.yml

- name: Check the settings for peers
  ansible.builtin.import_tasks: peers_check.yml

- name: Check the migration address
  ansible.builtin.include_tasks: migration_check.yml
  when: agent_migration_address is truthy

# QEMU recommends a desktop's libraries.
- name: Install QEMU
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    release_packages: [qemu-system-x86]
    release_recommended: false

- name: Install libvirt and the tools for guests
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    release_packages:
      - libvirt-daemon-system
      - qemu-utils
      - nftables
      - ebtables
      - dnsmasq-base
      - ovmf
      - swtpm
      - swtpm-tools
      - dmidecode

- name: Set up storage
  ansible.builtin.import_tasks: storage.yml

- name: Check for libvirt
  ansible.builtin.stat:
    path: /etc/libvirt/qemu.conf
  register: agent_libvirt

- name: Install the agent
  ansible.builtin.include_role:
    name: novacron.cluster.release
  vars:
    release_part: agent

- name: Check whether the agent is installed
  ansible.builtin.stat:
    path: /opt/novacron/current/agent
  register: agent_program

# In check mode before the first run, there is nothing to compare with.
- name: Configure the agent
  when: agent_program.stat.exists
  block:
    - name: Create directories
      ansible.builtin.file:
        path: "{{ item.path }}"
        state: directory
        owner: "{{ item.owner | default('novacron-agent') }}"
        group: "{{ item.group | default('novacron-agent') }}"
        mode: "{{ item.mode }}"
      loop:
        - path: /var/lib/novacron
          owner: root
          group: root
          mode: "0755"
        - path: /var/lib/novacron/agent
          mode: "0700"
        - path: "{{ agent_tls_dir }}"
          mode: "0700"
        - path: /etc/pki
          owner: root
          group: root
          mode: "0755"
        # The agent writes QEMU's key and certificate, which inherit QEMU's group from the directory.
        - path: /etc/pki/qemu
          group: libvirt-qemu
          mode: "2750"
      loop_control:
        label: "{{ item.path }}"

    # After QEMU's directory was created: libvirt does not start without it.
    - name: Set up libvirt
      ansible.builtin.include_tasks: libvirt.yml
      when: agent_libvirt.stat.exists

    - name: Write the agent's configuration
      ansible.builtin.include_tasks: configuration.yml

    - name: Join the node to the cluster
      ansible.builtin.include_tasks: join.yml

    - name: Configure the firewall
      ansible.builtin.include_tasks: firewall.yml
      when: agent_firewall

    - name: Configure the bridge firewall
      ansible.builtin.include_tasks: bridge_firewall.yml

    - name: Install the start guard and the flush guard
      ansible.builtin.include_tasks: guards.yml

    - name: Set up novacron-files.socket
      ansible.builtin.include_tasks: files_unit.yml

    - name: Set up the hardware timer
      ansible.builtin.include_tasks: hardware.yml

    - name: Have kernel updates ask for a reboot
      ansible.builtin.include_tasks: reboot_required.yml

    - name: Set up KSM
      ansible.builtin.include_tasks: ksm.yml

    - name: Set up container VMs
      ansible.builtin.include_tasks: containers.yml
      when: agent_containers | bool

    # After the node has its certificate and its firewall, and before its agent asks for VMs with overlay networks.
    - name: Set up OVN
      ansible.builtin.include_tasks: ovn.yml
      when: agent_ovn | bool

    - name: Start the agent, or restart it after changes
      ansible.builtin.include_tasks: start.yml

    - name: Remove OVN
      ansible.builtin.include_tasks: ovn_withdraw.yml
      when: not agent_ovn | bool and agent_ovn_node.record is not none
