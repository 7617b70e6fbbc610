---
# Starts a service, or restarts it if its files have changed, also after a run that was interrupted before the restart.
- name: Check whether the service's files have changed since it started
  novacron.cluster.unit_info:
    name: "{{ release_unit }}"
    files: "{{ release_files }}"
  register: release_service

- name: Restart the service
  ansible.builtin.systemd_service:
    name: "{{ release_unit }}"
    state: restarted
    daemon_reload: true
    enabled: true
  when: release_service.newer | length > 0
  throttle: "{{ release_at_once }}"

- name: Start and enable the service
  ansible.builtin.systemd_service:
    name: "{{ release_unit }}"
    state: started
    daemon_reload: true
    enabled: true
  when: release_service.newer | length == 0
  throttle: "{{ release_at_once }}"
