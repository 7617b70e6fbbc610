---
# For the nodes of the play that have OVN, which test each other. If the play is limited, each also tests against two of
# the other nodes: the tasks then run there, too, and pass over one that cannot be reached.
- name: Select the nodes to test
  ansible.builtin.set_fact:
    agent_probe_run: "{{ 1000000000 | random }}"
    agent_probe_all: >-
      {{ groups['novacron_agents'] | map('extract', hostvars) | selectattr('agent_ovn', 'defined')
      | selectattr('agent_ovn', 'truthy', convert_bool=true) | map(attribute='inventory_hostname') | list }}
  run_once: true # noqa: run-once[task]

- name: Test the tunnels
  when: inventory_hostname in agent_probe_all
  vars:
    agent_probe_listener: "{{ agent_probe_run }}-{{ agent_node_name }}"
    agent_probe_outside: "{{ agent_probe_all | difference(ansible_play_hosts_all) | sort | shuffle(seed=inventory_hostname) }}"
    # Only nodes that have done each step so far count: a node that has failed sends nothing.
    agent_probe_inside: >-
      {{ agent_probe_all | intersect(ansible_play_hosts_all) | novacron.cluster.ring_neighbours(inventory_hostname)
      | intersect(ansible_play_hosts) | map('extract', hostvars, ['agent_probe_here', 'end']) | list }}
  block:
    - name: Listen for the other nodes
      novacron.cluster.tunnel_probe:
        step: listen
        name: "{{ agent_node_name }}"
        address: "{{ agent_ovn_address }}"
        listener: "{{ agent_probe_listener }}"
        datapath: "{{ agent_ovn_datapath }}"
      register: agent_probe_here

    - name: Listen on nodes outside the play
      novacron.cluster.tunnel_probe:
        step: listen
        name: "{{ hostvars[item].agent_node_name | default(item) }}"
        address: "{{ hostvars[item].agent_ovn_address | default(hostvars[item].agent_address | default(hostvars[item].novacron_address)) }}"
        listener: "{{ agent_probe_listener }}"
        datapath: "{{ hostvars[item].agent_ovn_datapath | default('system') }}"
      delegate_to: "{{ item }}"
      loop: "{{ agent_probe_outside[:2] }}"
      register: agent_probe_there
      failed_when: false
      ignore_unreachable: true

    - name: Send probes from nodes outside the play
      novacron.cluster.tunnel_probe:
        step: send
        name: "{{ item.end.name }}"
        address: "{{ item.end.address }}"
        peers: ["{{ agent_probe_here.end }}"]
      delegate_to: "{{ item.item }}"
      loop: "{{ agent_probe_there.results | default([]) | selectattr('end', 'defined') | list }}"
      loop_control:
        label: "{{ item.item }}"
      register: agent_probe_sent

    - name: Send probes to the other nodes
      novacron.cluster.tunnel_probe:
        step: send
        name: "{{ agent_node_name }}"
        address: "{{ agent_ovn_address }}"
        peers: "{{ agent_probe_inside + agent_probe_sent.results | default([]) | map(attribute='end') | list }}"

    - name: Collect the probes and test the replicas
      novacron.cluster.tunnel_probe:
        step: collect
        name: "{{ agent_node_name }}"
        address: "{{ agent_ovn_address }}"
        listener: "{{ agent_probe_listener }}"
        peers: "{{ agent_probe_inside + agent_probe_sent.results | default([]) | map(attribute='end') | list }}"
        replicas: "{{ agent_ovn_replicas }}"
      register: agent_probe_heard

    - name: Collect the probes on nodes outside the play
      novacron.cluster.tunnel_probe:
        step: collect
        name: "{{ item.end.name }}"
        address: "{{ item.end.address }}"
        listener: "{{ agent_probe_listener }}"
        peers: ["{{ agent_probe_here.end }}"]
      delegate_to: "{{ item.item.item }}"
      loop: "{{ agent_probe_sent.results | default([]) }}"
      loop_control:
        label: "{{ item.item.item }}"
      register: agent_probe_heard_there

    - name: Report the nodes that were not tested
      ansible.builtin.debug:
        msg: "The tunnels between {{ inventory_hostname }} and {{ item.item }} were not tested: {{ item.msg | default('') }}"
      loop: "{{ agent_probe_there.results | default([]) | rejectattr('end', 'defined') | list }}"
      loop_control:
        label: "{{ item.item }}"

    - name: Check that nothing is blocked
      ansible.builtin.assert:
        that: agent_probe_faults | length == 0
        fail_msg: "{{ agent_probe_faults | join('. ') }}. Until then, overlay networks fail for VMs there"
        quiet: true
      vars:
        agent_probe_faults: >-
          {{ agent_probe_heard.faults + agent_probe_heard_there.results | default([]) | map(attribute='faults') | flatten }}
