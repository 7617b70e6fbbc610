---
# A hub that knows only the old CA cannot reach this cluster once the new CA signs. Outside a federation the command
# fails with "not a member", and a hub's answer has no `ca_pending`.
- name: Wait for the federation's hub
  block:
    - name: Wait until the hub trusts the new CA
      ansible.builtin.shell:
        cmd: NOVACRON_TOKEN=$(cat {{ controlplane_pki_dir | quote }}/admin.token) {{ controlplane_command }} cell show -o json
      environment:
        NOVACRON_ENDPOINT: "{{ controlplane_urls | join(',') }}"
        NOVACRON_CA: "{{ controlplane_pki_dir }}/ca.crt"
      register: controlplane_cell
      failed_when:
        - "'not a member' not in controlplane_cell.stdout + controlplane_cell.stderr"
        - controlplane_cell.rc != 0 or (controlplane_cell.stdout | from_json).get('ca_pending', false)
      until: controlplane_cell is not failed
      retries: "{{ controlplane_hub_wait_s }}"
      delay: 1
      changed_when: false
  rescue:
    - name: Stop before the new CA signs
      ansible.builtin.fail:
        msg: >-
          The hub has not confirmed this cluster's new CA, so the old CA still signs. Check novacron cell ls at the hub,
          which needs release 0.8, and run this playbook again (docs/federation.md).
