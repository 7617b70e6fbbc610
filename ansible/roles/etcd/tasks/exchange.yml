---
# Removes a lost member from the cluster; `rejoin` adds it again. If several are lost, remove all of them before adding
# the first: etcd adds no member while another one is missing.

# As text, because only this format has IDs that `member remove` accepts in every version of etcd.
- name: List the members
  ansible.builtin.command:
    argv: "{{ etcd_command + ['member', 'list'] }}"
  environment: "{{ etcd_environment }}"
  register: etcd_list
  changed_when: false
  check_mode: false

- name: Find the lost member in the list
  ansible.builtin.set_fact:
    # ID, whether it has started, name, peer URL and client URL. Empty for a new member.
    etcd_listed: "{{ etcd_list.stdout_lines | map('split', ', ') | selectattr('3', 'equalto', etcd_joining_url) }}"

- name: Check that the lost member does not respond
  ansible.builtin.command:
    argv: "{{ etcd_command[:1] + ['--endpoints=' ~ etcd_joining_client_url] + etcd_command[2:] + etcd_answers }}"
  environment: "{{ etcd_environment }}"
  register: etcd_lost_answer
  failed_when: etcd_lost_answer.rc == 0
  changed_when: false
  check_mode: false
  when: etcd_listed | length > 0

- name: Remove the lost member
  ansible.builtin.command:
    argv: "{{ etcd_command + ['member', 'remove', etcd_listed[0][0]] }}"
  environment: "{{ etcd_environment }}"
  changed_when: true
  when: etcd_listed | length > 0
