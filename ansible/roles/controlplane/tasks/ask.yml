---
# Runs on the machine with the initial admin token, so that this token is never copied.
- name: Run novacron
  ansible.builtin.shell:
    cmd: >-
      NOVACRON_TOKEN=$(cat {{ controlplane_pki_dir | quote }}/admin.token)
      {{ controlplane_command }} {{ controlplane_words | map('quote') | join(' ') }}
  environment:
    NOVACRON_ENDPOINT: "{{ controlplane_urls | join(',') }}"
    NOVACRON_CA: "{{ controlplane_pki_dir }}/ca.crt"
  register: controlplane_answer
  changed_when: controlplane_changes
  check_mode: "{{ ansible_check_mode and controlplane_changes }}"
