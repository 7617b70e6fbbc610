---
# The replica runs these programs itself, from the first overlay network on, and finds them without a restart.
- name: Check the machine
  ansible.builtin.include_tasks: ovn_check.yml

# An ovn-central that was here before is somebody else's: its units stay as they are.
- name: Install OVN's databases
  when: controlplane_ovn | bool and not controlplane_ovn_found.is_foreign
  block:
    - name: Record that this role installs ovn-central
      ansible.builtin.copy:
        content: "{{ {'packages': ['ovn-central']} | to_nice_json }}\n"
        dest: "{{ controlplane_ovn_record }}"
        owner: root
        group: root
        mode: "0644"

    # The package would start databases of its own. `systemctl mask` is this link.
    - name: Mask the ovn-central units
      ansible.builtin.file:
        src: /dev/null
        dest: /etc/systemd/system/{{ item }}.service
        state: link
        follow: false
      loop: "{{ controlplane_ovn_units }}"

    - name: Install the package
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: packages
      vars:
        release_packages: [ovn-central]
        release_recommended: false
