---
# A VM may have been placed here since the first check. So the node first stops offering OVN, and is checked again once
# the cluster knows that.
- name: Stop placing VMs with overlay networks on the node
  when: not ansible_check_mode
  block:
    - name: Leave OVN out of the agent's configuration
      ansible.builtin.set_fact:
        agent_ovn_tunnel: ""

    - name: Write the configuration
      ansible.builtin.include_tasks: configuration.yml

    - name: Restart the agent
      ansible.builtin.include_tasks: start.yml

    - name: Inspect the node again
      ansible.builtin.include_tasks: ovn_look.yml
      vars:
        agent_ovn_state: absent

    - name: Check that no VM has arrived meanwhile
      ansible.builtin.include_tasks: ovn_unused.yml
      vars:
        agent_ovn_withdrawn: true
  rescue:
    - name: Record the error
      ansible.builtin.set_fact:
        agent_ovn_refusal: "{{ ansible_failed_result.msg | default('a task has failed') }}"
        agent_ovn_tunnel: "{{ agent_ovn_node.record.settings['ovn-encap-ip'] }}"

    - name: Put OVN back into the configuration
      ansible.builtin.include_tasks: configuration.yml

    - name: Restart the agent with OVN
      ansible.builtin.include_tasks: start.yml

    - name: Report the error
      ansible.builtin.fail:
        msg: "{{ agent_ovn_refusal }}"

- name: Remove OVN
  ansible.builtin.include_tasks: ovn_remove.yml

- name: Update the firewall
  ansible.builtin.include_tasks: firewall.yml
  when: agent_firewall
