---
# First of all, so that a run that was interrupted still knows which packages were not here before. Settings are noted
# once they are made: other remotes than those noted or wanted are somebody else's.
- name: Record which packages this role installs
  ansible.builtin.copy:
    content: "{{ agent_ovn_node.wanted | combine({'settings': agent_ovn_before.settings}) | to_nice_json }}\n"
    dest: "{{ agent_ovn_record }}"
    owner: root
    group: root
    mode: "0644"
  vars:
    agent_ovn_before: "{{ agent_ovn_node.record or agent_ovn_node.wanted }}"

- name: Create directories
  ansible.builtin.file:
    path: "{{ item }}"
    state: directory
    owner: root
    group: root
    mode: "0755"
  loop: >-
    {{ ['/etc/openvswitch', agent_ovn_program_dir]
    + agent_ovn_units | map('regex_replace', '^(.+)$', '/etc/systemd/system/\1.service.d') | list }}
  register: agent_ovn_directories

# The packages start their units at once. In check mode before the first run, the directories do not exist.
- name: Prepare for Debian's packages
  when: agent_ovn_directories is not changed or not ansible_check_mode
  block:
    # Each start of Open vSwitch reads it. The leader accepts only the name in the node's certificate.
    - name: Set the Open vSwitch system ID to the node's name
      ansible.builtin.copy:
        content: "{{ agent_node_name }}\n"
        dest: /etc/openvswitch/system-id.conf
        owner: root
        group: root
        mode: "0644"

    # They apply from a unit's next start on: a restart of Open vSwitch would interrupt guests.
    - name: Write the systemd drop-ins
      ansible.builtin.template:
        src: "{{ item.value }}"
        dest: /etc/systemd/system/{{ item.key }}.service.d/novacron.conf
        owner: root
        group: root
        mode: "0644"
      loop: "{{ agent_ovn_units | dict2items }}"
      loop_control:
        label: "{{ item.key }}"

- name: Install Open vSwitch and OVN
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    release_packages:
      - openvswitch-switch
      - ovn-host
    release_recommended: false

- name: Start Open vSwitch and OVN
  when: agent_ovn_node.record is not none or not ansible_check_mode
  block:
    - name: Start Open vSwitch, now and at boot
      ansible.builtin.systemd_service:
        name: openvswitch-switch
        state: started
        enabled: true
        daemon_reload: true

    # ovn-controller follows at once, and guests go on.
    - name: Configure the OVN remotes and the tunnel address
      ansible.builtin.command:
        argv: "{{ ['ovs-vsctl', '--no-wait', '--timeout=20', 'set', 'Open_vSwitch', '.'] + agent_ovn_assignments }}"
      changed_when: true
      when: not agent_ovn_node.is_set

    - name: Start OVN at boot
      ansible.builtin.systemd_service:
        name: ovn-host
        state: started
        enabled: true

    # Only one that ran here before this role lacks the node's certificate.
    - name: Start ovn-controller
      ansible.builtin.systemd_service:
        name: ovn-controller
        state: "{{ 'restarted' if agent_ovn_node.lacks_certificate else 'started' }}"

    - name: Record the settings
      ansible.builtin.copy:
        content: "{{ agent_ovn_node.wanted | to_nice_json }}\n"
        dest: "{{ agent_ovn_record }}"
        owner: root
        group: root
        mode: "0644"

    - name: Set up the services beside OVN
      ansible.builtin.include_tasks:
        file: "{{ 'ovn_service_remove.yml' if agent_ovn_service in ['uplinks', 'gateway'] and not agent_uplinks else 'ovn_service.yml' }}"
      loop: "{{ agent_ovn_services | list }}"
      loop_control:
        loop_var: agent_ovn_service
