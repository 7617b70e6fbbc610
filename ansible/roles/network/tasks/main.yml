---
- name: Change the node's network
  ansible.builtin.include_tasks: node.yml
  when: network_interfaces | length > 0 and not ansible_check_mode
