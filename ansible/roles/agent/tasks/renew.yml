---
- name: Read the current certificate
  ansible.builtin.stat:
    path: "{{ agent_tls_dir }}/agent.pem"
    checksum_algorithm: sha256
  register: agent_before

- name: Trigger the certificate renewal
  ansible.builtin.systemd_service:
    name: novacron-agent
    state: reloaded

# The control plane limits simultaneous renewals; an agent tries again after ten seconds, and then less often.
- name: Wait for the new certificate
  ansible.builtin.stat:
    path: "{{ agent_tls_dir }}/agent.pem"
    checksum_algorithm: sha256
  register: agent_after
  until: agent_after.stat.checksum != agent_before.stat.checksum
  retries: 60
  delay: 2
  when: not ansible_check_mode
