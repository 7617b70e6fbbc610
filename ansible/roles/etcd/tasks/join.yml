---
# As a learner, without a vote: if it never starts, the others keep their majority. etcd adds a member only after all
# others have been connected for five seconds.
- name: Add the member
  ansible.builtin.command:
    argv: "{{ etcd_asked.command + ['member', 'add', inventory_hostname, '--learner', '--peer-urls=' ~ etcd_peer_url] }}"
  environment: "{{ etcd_environment }}"
  delegate_to: "{{ etcd_asked.host }}"
  register: etcd_added
  until: etcd_added.rc == 0
  retries: 10
  delay: 2
  failed_when: false
  changed_when: etcd_added.rc == 0

- name: Check that the member was added
  ansible.builtin.assert:
    that: etcd_added.rc == 0
    fail_msg: >-
      The other members refuse to add {{ inventory_hostname }}: {{ etcd_added.stderr_lines | last | default('no
      response') }}. This always happens while another member is missing. Name all lost members (-e novacron_member=A,B),
      which removes them first. The member's data was not changed
    quiet: true

- name: List the members again
  ansible.builtin.command:
    argv: "{{ etcd_asked.command + ['member', 'list'] }}"
  environment: "{{ etcd_environment }}"
  delegate_to: "{{ etcd_asked.host }}"
  register: etcd_list
  changed_when: false

- name: Store the member's startup settings
  ansible.builtin.set_fact:
    etcd_joins:
      host: "{{ etcd_asked.host }}"
      asked: "{{ etcd_asked.command }}"
      id: "{{ etcd_list.stdout_lines | map('split', ', ') | selectattr('3', 'equalto', etcd_peer_url) | map('first') | first }}"
      # NAME=URL of each member; one that has not started has no name yet.
      cluster: >-
        {{ etcd_list.stdout_lines
        | map('regex_replace', '^[^,]+, unstarted, , ([^,]+),.*$', inventory_hostname ~ '=\1')
        | map('regex_replace', '^[^,]+, started, ([^,]+), ([^,]+),.*$', '\1=\2') | join(',') }}
