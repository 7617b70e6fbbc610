/**
 * Says what helps a VM that waits or has a fault, by the code of the reason.
 *
 * docs/problems.md explains the same codes; a test compares them.
 */

/** @typedef {{text: string, tab?: string, link?: string}} Advice `tab` is where the page has more */

/** @type {Record<string, Advice>} */
export const FAULTS = {
  unschedulable: {
    text: "The VM starts automatically when a suitable node is available.",
    tab: "placement",
    link: "See why each node was rejected",
  },
  held_up: {
    text: "Its node has enough capacity, and starts the VM once the cause is resolved.",
    tab: "placement",
    link: "See the nodes",
  },
  start_order: {
    text: "VMs with a higher HA priority start first. Start this VM to skip the wait.",
  },
  nic_disconnected: {
    text: "The node reconnects the guest automatically once the bridge works again. Otherwise, migrate the VM.",
    tab: "network",
    link: "See NICs",
  },
  node_silent: {
    text: "Check the server. If it is powered off, confirm that on the node's page so that its VMs can restart elsewhere.",
  },
  node_off: {
    text: "The VM restarts on another node if that node can access its disks. Otherwise, power its node on.",
    tab: "placement",
    link: "See the nodes",
  },
  start_failed: {
    text: "The serial console log may show the cause.",
    tab: "console&kind=serial",
    link: "Open the log",
  },
  hypervisor: { text: "Fix the error that libvirt or QEMU reported, then start the VM again." },
  artefact_missing: { text: "Copy the kernel or initrd to the node, then start the VM again." },
  image_missing: { text: "Make the image available. The VM then starts automatically." },
  disk_missing: {
    text: "Mount the pool's file system on the node, restore the volume, or start from a standby copy. A missing disk is never replaced with an empty one.",
  },
  disk_elsewhere: {
    text: "Run the command above on the VM's node. Starting now would run the guest on outdated data.",
  },
  disk_locked: {
    text: "The start is retried every few seconds. If the lock persists, find the process that has the disk open.",
  },
  key_missing: {
    text: "Check the tenant's key and its key server, under Access › Tenants › Encryption. The VM starts automatically once its node has the key.",
  },
  disk_in_clear: {
    text: "Put the disk's encrypted file back, or restore a backup. The guest never writes to a file in clear.",
  },
  disks_refused: { text: "The disks are unchanged. See the agent's log on the node for details." },
  pool_silent: {
    text: "Bring the pool's file server back online. The VM then continues automatically.",
  },
  pool_stalled: {
    text: "The guest continues once the pool works again. If only its node is cut off from the pool, stop the VM, migrate it, and start it.",
  },
  switch_unavailable: {
    text: "Run novacron-agent doctor on the node. The VM starts automatically once Open vSwitch is running there, or on another node if possible.",
  },
  pool_at_work: { text: "No action needed: the agent retries." },
  generation_mismatch: {
    text: "A domain from a different start of this VM is running on the node. Check there with: virsh list --all",
  },
  domain_not_found: { text: "Start the VM to define its domain again." },
  deadline_exceeded: {
    text: "Check what caused the delay, then retry.",
    tab: "placement",
    link: "See the nodes",
  },
  unproven: {
    text: "After a restore, the cluster waits until it has located this VM. Power on the nodes that have not reported.",
  },
  not_found: {
    text: "After a restore, this VM was not found on any node. Start it with empty disks, or delete it.",
  },
  moved_away: { text: "After a restore, no node runs this VM. Start it again." },
};

/** @type {Record<string, {name: string, helps: string}>} */
export const REASONS = {
  insufficient_memory: {
    name: "not enough free memory",
    helps: "Give the VM less memory, or move other VMs away.",
  },
  insufficient_cpu: {
    name: "not enough free CPUs",
    helps: "Give the VM fewer vCPUs, or move other VMs away.",
  },
  insufficient_disk: {
    name: "not enough disk space",
    helps: "Free up space in the storage pool.",
  },
  insufficient_devices: {
    name: "not enough free devices",
    helps: "Request fewer devices, or move the VMs that use them.",
  },
  insufficient_hugepages: {
    name: "not enough free huge pages",
    helps: "Give the VM less memory, or reserve more huge pages on a node.",
  },
  too_many_vcpus: { name: "fewer CPUs than the VM has vCPUs", helps: "Give the VM fewer vCPUs." },
  cordoned: { name: "cordoned", helps: "Uncordon the node when it is ready for VMs again." },
  tainted: {
    name: "a taint that the VM does not tolerate",
    helps: "Add a toleration to the VM, or remove the taint from the node.",
  },
  node_silent: { name: "unreachable", helps: "Check the server and its agent." },
  cannot_run_guests: {
    name: "unable to run VMs",
    helps: "Check libvirt on the node: journalctl -u libvirtd",
  },
  node_state_unknown: { name: "in an unknown state", helps: "Upgrade the replicas." },
  no_inventory: {
    name: "resources not reported yet",
    helps: "Wait for the agent's first report.",
  },
  node_labels: {
    name: "labels do not match",
    helps: "Change the node's labels, or the VM's label requirements.",
  },
  placement_rule: {
    name: "excluded by a placement rule",
    helps: "Change the VM or the node to satisfy the rule, or replace the rule.",
  },
  missing_network: {
    name: "a network is missing",
    helps:
      "Create the network's bridge on the node. Overlay networks require OVN there: set agent_ovn in the Ansible inventory.",
  },
  subnet_in_use: {
    name: "the network's subnet is in use",
    helps: "Give one of the networks another subnet.",
  },
  missing_artefact: { name: "a kernel or initrd is missing", helps: "Copy it to the node." },
  missing_pool: { name: "a storage pool is missing", helps: "Create the pool on the node." },
  missing_bridge_firewall: {
    name: "Bridge firewall is off",
    helps: "Set agent_bridge_firewall for the node, or enable novacron-bridge-firewall on it.",
  },
  cannot_limit: {
    name: "cannot enforce the VM's limit",
    helps: "Give the node the cgroup controller cpu and traffic control, or remove the limit.",
  },
  missing_swtpm: { name: "swtpm is missing", helps: "Install swtpm and swtpm-tools on the node." },
  missing_firmware: { name: "Secure Boot firmware is missing", helps: "Install ovmf on the node." },
  pool_not_shared: {
    name: "no access to the VM's disk",
    helps: "Move the disk to a shared pool.",
  },
  affinity: {
    name: "the VM's affinity group runs elsewhere",
    helps: "Change the rule, or place the group's other VMs first.",
  },
  anti_affinity: {
    name: "anti-affinity conflict",
    helps: "Change the rule, or add a node.",
  },
  max_skew: {
    name: "the group's maximum skew would be exceeded",
    helps: "Allow a greater skew, or free up capacity where the group has fewer VMs.",
  },
  cpu_model: {
    name: "CPU model not supported",
    helps: "Choose a CPU model that all nodes support.",
  },
  other_cpu: {
    name: "a different CPU",
    helps: "Restart the VM with a CPU model that all nodes support.",
  },
  other_virtualization: {
    name: "a different virtualization type",
    helps: "Restart the VM to start it there.",
  },
  older_qemu: { name: "an older QEMU", helps: "Upgrade the node." },
  bound_elsewhere: {
    name: "the VM is bound to another node",
    helps: "Migrate the VM to change its node.",
  },
  runs_here: { name: "already running this VM", helps: "" },
  cannot_migrate: { name: "migration not supported", helps: "Upgrade its agent." },
  other_tenants: { name: "reserved for other tenants", helps: "Share the node with this tenant." },
  unacknowledged_boot: {
    name: "a boot that the recovery site has not acknowledged",
    helps: "Wait a minute, or check the link to the recovery site.",
  },
  left_behind: {
    name: "leftover files of this VM",
    helps:
      "The node deletes them when it is back online. Salvaged volumes stay until you delete them.",
  },
};

/** Return a text in which the codes of reasons are words. @param {string} text */
export function inWords(text) {
  return text.replace(/[a-z]+(?:_[a-z]+)+/g, (code) => REASONS[code]?.name ?? code);
}

/** A cell of release 0.7 has no such warnings. @param {import("../api").PlannedVm} plan */
export function lastBackends(plan) {
  const warnings = plan.coded_warnings?.filter(({ code }) => code === "last_backend");
  return warnings?.map(({ message }) => message) ?? [];
}
