---
# Runs before anything is installed or written, and without Python, which may be missing.
- name: Check for Proxmox VE and the required CPU features
  ansible.builtin.raw: >-
    dpkg-query --show --showformat '${db:Status-Status} ${Package}\n' proxmox-ve pve-qemu-kvm 2>/dev/null;
    grep -m 1 '^flags' /proc/cpuinfo
  register: release_found
  changed_when: false
  failed_when: false
  # Whatever needs the machine fails then.
  ignore_unreachable: true
  check_mode: false

# Debian's QEMU conflicts with that of Proxmox VE, and apt would remove Proxmox VE for it. On a CPU without x86-64-v2,
# the control plane dies of an illegal instruction in numpy.
- name: Check that NovaCron can run safely on the machine
  ansible.builtin.assert:
    that: release_faults | length == 0
    fail_msg: "{{ inventory_hostname }}: {{ release_faults | join('; ') }}. Nothing has been changed on it"
    quiet: true
  # Here and not in the play, which would also end for machines that cannot be reached.
  any_errors_fatal: true
  vars:
    release_proxmox: >-
      {{ release_found.stdout_lines | default([]) | map('split') | selectattr('1', 'defined')
      | selectattr('1', 'in', ['proxmox-ve', 'pve-qemu-kvm']) | rejectattr('0', 'in', ['not-installed', 'config-files'])
      | map(attribute='1') }}
    release_flags: "{{ release_found.stdout_lines | default([]) | select('match', 'flags\\s*:') | map('split') | flatten }}"
    release_flags_missing: >-
      {{ ['cx16', 'lahf_lm', 'popcnt', 'sse4_1', 'sse4_2', 'ssse3'] | difference(release_flags) | sort
      if release_flags and inventory_hostname in groups['novacron_controlplane'] else [] }}
    release_faults: >-
      {{ (['it has Proxmox VE (' ~ release_proxmox | join(', ') ~ '), which the packages of NovaCron would remove: use
      a machine without it'] if release_proxmox else [])
      + (['the control plane needs x86-64-v2, and its CPU has no ' ~ release_flags_missing | join(', ') ~ ': if it is a
      VM, give this VM the CPU type host (libvirt: mode host-passthrough)'] if release_flags_missing else []) }}
