/**
 * Lists the fence agents with what each needs, as controlplane/power/agents.py has them.
 *
 * The API checks all values; this only decides which fields a form begins with.
 */

/**
 * @typedef {object} Agent
 * @property {string} name
 * @property {string} device
 * @property {string} group under which the form offers it
 * @property {number} port the usual one
 * @property {string} [plug] what it switches; without it, the whole device
 * @property {string} [plugHint]
 * @property {boolean} [community] it takes an SNMP community instead of a user and a password
 * @property {Record<string, string>} options those that it may take, with a hint
 * @property {Record<string, string>} [begins] options that the form begins with
 */

const TIMES = {
  login_timeout: "seconds, for a slow device",
  shell_timeout: "seconds, for a slow device",
  power_timeout: "seconds, for a slow device",
};

/** @param {string} name @param {string} device @returns {Agent} */
function ipmi(name, device) {
  return {
    name,
    device,
    group: "Management controllers",
    port: 623,
    options: {
      cipher: "usually 17, or 3 on older controllers",
      lanplus: "0 for IPMI 1.5",
      privlvl: "operator or administrator",
      ...TIMES,
    },
    begins: { cipher: "17" },
  };
}

/** @param {string} name @param {string} device @returns {Agent} */
function snmp(name, device) {
  return {
    name,
    device,
    group: "PDUs",
    port: 161,
    plug: "Outlet",
    plugHint: "Example: 3",
    community: true,
    options: {
      snmp_version: "1, 2c or 3",
      snmp_sec_level: "authNoPriv or authPriv, needed for version 3",
      snmp_auth_prot: "MD5 or SHA, for version 3",
      snmp_priv_prot: "DES or AES, for version 3",
      ...TIMES,
    },
  };
}

/** @type {Agent[]} */
export const AGENTS = [
  ipmi("fence_ipmilan", "IPMI"),
  {
    name: "fence_redfish",
    device: "Redfish",
    group: "Management controllers",
    port: 443,
    plug: "System URI",
    plugHint: "Example: /redfish/v1/Systems/1",
    options: {
      ca: "the certificate of the controller's CA, in PEM format",
      ssl_insecure: "1 skips certificate verification",
      ...TIMES,
    },
  },
  ipmi("fence_idrac", "Dell iDRAC"),
  ipmi("fence_ilo5", "HPE iLO 5 and later"),
  ipmi("fence_ilo4", "HPE iLO 4"),
  ipmi("fence_ilo3", "HPE iLO 3"),
  ipmi("fence_imm", "Lenovo and IBM IMM"),
  snmp("fence_apc_snmp", "APC via SNMP"),
  {
    name: "fence_apc",
    device: "APC via SSH or telnet",
    group: "PDUs",
    port: 23,
    plug: "Outlet",
    plugHint: "Example: 3",
    options: { ssh: "1 for SSH, else telnet", switch: "the PDU's number in a chain", ...TIMES },
    begins: { ssh: "1" },
  },
  snmp("fence_eaton_snmp", "Eaton via SNMP"),
  snmp("fence_emerson", "Emerson and Vertiv via SNMP"),
  snmp("fence_ipdu", "IBM via SNMP"),
  snmp("fence_tripplite_snmp", "Tripp Lite via SNMP"),
  {
    name: "fence_virsh",
    device: "libvirt domain on another machine",
    group: "Others",
    port: 22,
    plug: "Domain name",
    options: { ...TIMES },
  },
];

/** @param {string} name @returns {Agent} */
export function agentOf(name) {
  return (
    AGENTS.find((each) => each.name === name) ?? {
      name,
      device: name,
      group: "Others",
      port: 0,
      plug: "Outlet",
      options: {},
    }
  );
}
