---
# Runs on the machine with the initial admin token, so that this token is never copied. The caller
# excludes machines that it has not reached yet: a new run must be able to reach the one that failed.
- name: Wait until the cluster is healthy
  ansible.builtin.shell:
    cmd: NOVACRON_TOKEN=$(cat {{ controlplane_pki_dir | quote }}/admin.token) {{ controlplane_command }} cluster status -o json
  environment:
    NOVACRON_ENDPOINT: "{{ controlplane_urls | join(',') }}"
    NOVACRON_CA: "{{ controlplane_pki_dir }}/ca.crt"
  delegate_to: "{{ groups['novacron_controlplane'] | first }}"
  register: controlplane_status
  until: >-
    controlplane_status.rc == 0
    and (controlplane_status.stdout | from_json).leader is not none
    and (controlplane_needed | difference((controlplane_status.stdout | from_json).replicas | map(attribute='name')) | length == 0)
    and (controlplane_status.stdout | from_json).members | rejectattr('reachable') | length <= controlplane_members_lost_max | int
    and (controlplane_status.stdout | from_json).nodes.silent <= controlplane_nodes_silent_max | int
  retries: 60
  delay: 2
  changed_when: false
  check_mode: false

- name: Store the status
  ansible.builtin.set_fact:
    controlplane_cluster: "{{ controlplane_status.stdout | from_json }}"

# Any follower may lead next. One without a copy pauses overlay networks for up to 2 s, which is no reason to stop a
# playbook: a follower with an older OVN than the leader's never gets one. Release 0.5 has no such fields.
- name: Wait until the followers have a copy of OVN's database
  when:
    - controlplane_awaits_ovn_copies
    - controlplane_cluster.ovn.state | default('') == 'serving'
    - controlplane_cluster.replicas | rejectattr('has_ovn_copy') | list | length > 0
  block:
    - name: Wait for the copies
      ansible.builtin.shell:
        cmd: NOVACRON_TOKEN=$(cat {{ controlplane_pki_dir | quote }}/admin.token) {{ controlplane_command }} cluster status -o json
      environment:
        NOVACRON_ENDPOINT: "{{ controlplane_urls | join(',') }}"
        NOVACRON_CA: "{{ controlplane_pki_dir }}/ca.crt"
      delegate_to: "{{ groups['novacron_controlplane'] | first }}"
      register: controlplane_copies
      until: >-
        controlplane_copies.rc == 0 and ((controlplane_copies.stdout | from_json).ovn.state | default('') != 'serving'
        or (controlplane_copies.stdout | from_json).replicas | rejectattr('has_ovn_copy') | list | length == 0)
      retries: "{{ controlplane_ovn_copy_wait_s }}"
      delay: 1
      changed_when: false
      check_mode: false
  rescue:
    - name: Continue without the copies
      ansible.builtin.debug:
        msg: >-
          Not every follower has a copy of OVN's database (novacron doctor lists them). If one of them leads next, overlay
          networks pause for up to 2 s.
