---
- name: Close the old connection
  ansible.builtin.meta: reset_connection

- name: Open a new connection
  ansible.builtin.wait_for_connection:
    timeout: "{{ network_return_s }}"
