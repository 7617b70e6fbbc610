---
# A node that was wrongly taken to be lost may still run VMs, which run elsewhere by now. Only its agent ends them.
- name: Look for domains of VMs
  ansible.builtin.find:
    paths:
      - /etc/libvirt/qemu
      - /run/libvirt/qemu
    patterns: "*.xml"
    contains: .*https://novacron.dev/xmlns/domain/
  register: agent_vms

- name: Check that no VM is left
  ansible.builtin.assert:
    that: agent_vms.matched == 0
    fail_msg: >-
      {{ inventory_hostname }} still has VMs ({{ agent_vms.files | map(attribute='path') | map('basename') | unique |
      join(', ') }}), which may also be running on other nodes. Rejoin its agent (add_node with agent_rejoin=true): it
      removes them. Or destroy and undefine these domains with virsh, and run this playbook again
    quiet: true

- name: List the guests that stay on the machine
  ansible.builtin.command:
    argv: [virsh, -q, list, --all, --name]
  register: agent_domains
  changed_when: false
  check_mode: false

- name: Inspect OVN
  ansible.builtin.include_tasks: ovn_look.yml
  vars:
    agent_ovn_state: absent

- name: Check that OVN can be removed
  ansible.builtin.assert:
    that: agent_ovn_node.faults | length == 0
    fail_msg: "OVN cannot be removed from {{ inventory_hostname }}: {{ agent_ovn_node.faults | join('; ') }}. Fix this and run this playbook again"
    quiet: true

# Before the firewall, which guards its tunnels.
- name: Remove OVN
  ansible.builtin.include_tasks: ovn_remove.yml
  when: agent_ovn_node.record is not none

- name: Stop NovaCron's services
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    state: stopped
    enabled: false
  loop:
    - novacron-agent
    - novacron-firewall

- name: Remove the guards
  ansible.builtin.file:
    path: /etc/systemd/system/{{ item }}
    state: absent
  loop:
    - novacron-flush-guard.service
    - novacron-start-guard.service

- name: Remove novacron-files.socket
  ansible.builtin.include_tasks: files_unit_remove.yml

- name: Remove the hardware timer
  ansible.builtin.include_tasks: hardware_remove.yml

- name: Remove the hook for kernel updates
  ansible.builtin.file:
    path: /etc/kernel/postinst.d/novacron-reboot-required
    state: absent

- name: Disable KSM
  ansible.builtin.include_tasks: ksm_remove.yml

- name: Remove the node's certificates and state
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop:
    - /var/lib/novacron/agent
    # Keep the directory: libvirt does not start without it.
    - /etc/pki/qemu/server-key.pem
    - /etc/pki/qemu/server-cert.pem
    - /etc/pki/qemu/client-key.pem
    - /etc/pki/qemu/client-cert.pem
    - /etc/pki/qemu/ca-cert.pem
    - /etc/novacron/agent.toml

- name: Look for guests that boot the kernel of container VMs
  ansible.builtin.find:
    paths: /etc/libvirt/qemu
    patterns: "*.xml"
    contains: .*/container-(kernel|initrd)<
  register: agent_container_guests

- name: Remove the kernel and initrds of container VMs and helpers
  ansible.builtin.file:
    path: "{{ agent_artefact_dir }}/{{ item }}"
    state: absent
  loop: [container-kernel, container-initrd, container-files-initrd, .container-guest]
  when: agent_container_guests.matched == 0

- name: Report the guests that remain on the machine
  ansible.builtin.debug:
    msg: "These guests stay on {{ inventory_hostname }}, as unmanaged libvirt domains: {{ agent_domains.stdout_lines | select | join(', ') }}"
  when: agent_domains.stdout | trim | length > 0
