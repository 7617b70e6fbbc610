"""Lists the fence agents that may run, with the options that each takes, and checks devices.

Only options that describe the device are allowed. Others name programs and files on the replica, or
let an agent take a machine for off that is not (``missing_as_off``, ``method=cycle``).
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv6Address, ip_address

from msgspec import Struct

from shared.errors import FieldError
from shared.parts.node_power import PowerDevice

# The certificate of a controller's CA as text; the agent gets it in a file.
CA = "ca"
_CLOSE_NAMES_MAX = 3


class Form(Struct, frozen=True):
    """The form of a value, as a pattern for all of it and in words."""

    pattern: str
    text: str

    def fits(self, value: str) -> bool:
        return re.fullmatch(self.pattern, value, re.ASCII) is not None


# Agents pass these on to programs without quotes, so that a space would begin an option.
_ADDRESS = Form(r"[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?", "a host name or an IP address")
_USER = Form(r"[A-Za-z0-9_][A-Za-z0-9_.@-]*", "letters, digits and ._@-")
_OUTLET = Form(r"[A-Za-z0-9_][A-Za-z0-9_.:-]*", "one outlet: letters, digits and ._:-")
_SYSTEM = Form(r"/redfish/[A-Za-z0-9_./~-]+", "a path such as /redfish/v1/Systems/1")
_DOMAIN = Form(r"[A-Za-z0-9_][A-Za-z0-9_.-]*", "a domain's name: letters, digits and ._-")
# An agent reads one option a line.
_PASSWORD = Form(r"[^\x00-\x1f\x7f\ud800-\udfff]*", "a single line of text")

_FLAG = Form("[01]", "0 or 1")
# Fence agents check only whether these options are present.
_SWITCH = Form("1", "1, or omitted")
_SECONDS = Form("[1-9][0-9]?", "a number from 1 to 99")
_CIPHER = Form("[0-9]|1[0-7]", "a number from 0 to 17: usually 17, on older controllers 3")
_PEM = Form(
    r"\s*-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s-]+-----END CERTIFICATE-----\s*",
    "a certificate in PEM format",
)
_SSH = {"ssh": "openssh-client"}
# Limits of an agent on slow devices. The last one counts questions, a second and an answer apart.
_TIMES = {"login_timeout": _SECONDS, "shell_timeout": _SECONDS, "power_timeout": _SECONDS}
_QUESTION_S = 2
# Agents that wait for a slow machine need half of it, unless they are given longer limits.
# fence_redfish has no limit of its own.
SWITCHING_S = 60.0
# Ends before the agents' own limits add up to more, since an "off" may wait for the same device.
STATUS_S = 25.0
# What an agent needs besides the limits that it is given.
_MARGIN_S = 10.0


class FenceAgent(Struct, frozen=True, kw_only=True):
    """A fence agent. ``plug`` is the form of what it switches; None: the whole device.

    ``takes`` has the options that it understands, ``needs`` those without which it is slow or
    switches the wrong machine, ``always`` those that it is given besides. ``programs`` are the
    programs that it runs, with their Debian packages. ``ipv6`` is the text that it takes for an
    IPv6 address.
    """

    device: str
    port: int
    plug: Form | None = None
    plug_option: str = "plug"
    login: bool = True
    takes: Mapping[str, Form] = {}
    needs: tuple[str, ...] = ()
    always: Mapping[str, str] = {}
    programs: Mapping[str, str] = {}
    ipv6: str = "{}"


def _ipmi(device: str) -> FenceAgent:
    return FenceAgent(
        device=device,
        port=623,
        takes={
            "cipher": _CIPHER,
            "lanplus": _FLAG,
            "privlvl": Form("operator|administrator", "operator or administrator"),
            **_TIMES,
        },
        # Without it ipmitool asks for the list, which takes 15 s where the controller has none.
        needs=("cipher",),
        always={"lanplus": "1"},
        programs={"ipmitool": "ipmitool"},
    )


# Most agents for SNMP take every value but "on" for "off", also the answer that there is no such
# outlet. This stands for snmpget, and fails unless an outlet is on or off: {} has these two values.
NO_OUTLET = "there is no such outlet"
_SNMPGET = (
    '/bin/sh -c \'said=$(snmpget "$@") || exit; '
    'case "$said" in *" "[{}]) echo "$said" ;; '
    f'*"No Such"*) echo "{NO_OUTLET}"; exit 1 ;; '
    '*) echo "it is not known whether the outlet is on: $said"; exit 1 ;; '
    "esac' snmpget"
)


def _snmp(device: str, values: str) -> FenceAgent:
    return FenceAgent(
        device=device,
        port=161,
        plug=_OUTLET,
        login=False,
        takes={
            "snmp_version": Form("1|2c|3", "1, 2c or 3"),
            "snmp_sec_level": Form("authNoPriv|authPriv", "authNoPriv or authPriv"),
            "snmp_auth_prot": Form("MD5|SHA", "MD5 or SHA"),
            "snmp_priv_prot": Form("DES|AES", "DES or AES"),
            **_TIMES,
        },
        always={"snmp_version": "1", "snmpget_path": _SNMPGET.format(values)},
        programs={"snmpget": "snmp"},
        ipv6="udp6:[{}]",
    )


AGENTS: dict[str, FenceAgent] = {
    "fence_ipmilan": _ipmi("any controller with IPMI 2.0"),
    "fence_idrac": _ipmi("Dell iDRAC, via IPMI"),
    "fence_ilo3": _ipmi("HPE iLO 3, via IPMI"),
    "fence_ilo4": _ipmi("HPE iLO 4, via IPMI"),
    "fence_ilo5": _ipmi("HPE iLO 5 and later, via IPMI"),
    "fence_imm": _ipmi("Lenovo and IBM IMM, via IPMI"),
    "fence_redfish": FenceAgent(
        device="any controller with Redfish",
        port=443,
        # Without it the agent would switch the last system that the controller lists.
        plug=_SYSTEM,
        plug_option="systems_uri",
        takes={CA: _PEM, "ssl_insecure": _SWITCH, **_TIMES},
        ipv6="[{}]",
    ),
    "fence_apc": FenceAgent(
        device="APC power strips, via SSH or telnet",
        port=23,
        plug=_OUTLET,
        takes={"ssh": _SWITCH, "switch": Form("[1-9]", "a number from 1 to 9"), **_TIMES},
        # The agent's own default asks for SSH 1, which no client speaks any more. These strips know
        # only algorithms that are off by default.
        always={
            "ssh_options": "-o HostKeyAlgorithms=+ssh-rsa "
            "-o KexAlgorithms=+diffie-hellman-group14-sha1"
        },
        programs={"telnet": "telnet"},
    ),
    "fence_apc_snmp": _snmp("APC power strips, via SNMP", "12"),
    "fence_eaton_snmp": _snmp("Eaton power strips, via SNMP", "012"),
    "fence_emerson": _snmp("Emerson and Vertiv power strips, via SNMP", "12"),
    "fence_ipdu": _snmp("IBM power strips, via SNMP", "01"),
    "fence_tripplite_snmp": _snmp("Tripp Lite power strips, via SNMP", "12"),
    "fence_virsh": FenceAgent(
        device="libvirt domains on another machine, via SSH",
        port=22,
        plug=_DOMAIN,
        takes=_TIMES,
        programs=_SSH,
    ),
}


def device_faults(device: PowerDevice, password: str | None, pointer: str) -> Iterator[FieldError]:
    """Yield all faults of a device; ``password`` is None if a stored one stays."""
    agent = AGENTS.get(device.agent)
    if agent is None:
        yield FieldError(f"{pointer}/agent", "not_allowed", _unknown_agent(device.agent))
    yield from _address_faults(device.address, f"{pointer}/address")
    if device.user and not _USER.fits(device.user):
        yield FieldError(f"{pointer}/user", "bad_format", f"must have only {_USER.text}")
    if password is not None and not _PASSWORD.fits(password):
        yield FieldError(f"{pointer}/password", "bad_format", f"must be {_PASSWORD.text}")
    if agent is not None:
        yield from _plug_faults(agent, device, f"{pointer}/plug")
        yield from _login_faults(agent, device, password, pointer)
        yield from _option_faults(agent, device, f"{pointer}/options")


def outlet(device: PowerDevice) -> tuple[str, int | None, str, str]:
    """Return what two nodes cannot share: address, port if it is an unusual one, switch, plug."""
    agent = AGENTS.get(device.agent)
    is_usual = agent is not None and device.port == agent.port
    port = None if is_usual else device.port
    return place_of(device.address), port, device.options.get("switch", ""), device.plug


def place_of(address: str) -> str:
    """Return an address in one notation; names are not looked up."""
    ip = _ipv6(address)
    return address.lower() if ip is None else ip.compressed


def identity(device: PowerDevice) -> str:
    """Return the settings by which a device is this one: others may switch another machine."""
    address, port, switch, plug = outlet(device)
    parts = (device.agent, address, "" if port is None else str(port), device.user, switch, plug)
    return " ".join(parts)


def name_of(device: PowerDevice) -> str:
    """Return a device for a person to read."""
    plug = f", plug {device.plug}" if device.plug else ""
    return f"{device.agent} at {device.address}{plug}"


def text_for(agent: FenceAgent, address: str) -> str:
    """Return an address as an agent takes it."""
    return address if _ipv6(address) is None else agent.ipv6.format(address)


def limit_s(device: PowerDevice, *, switching: bool) -> float:
    """Return how long a device's agent may run: longer if the device's own limits ask for it."""
    login_s, shell_s, questions = (int(device.options.get(name, "0")) for name in _TIMES)
    own_s = login_s + shell_s + (questions * _QUESTION_S if switching else 0)
    return max(SWITCHING_S if switching else STATUS_S, own_s + _MARGIN_S)


def off_limit_s(devices: Iterable[PowerDevice]) -> float:
    """Return how long it may take to ask all groups of a node's devices, and to switch them."""
    return sum(
        max(limit_s(each, switching=False) + limit_s(each, switching=True) for each in group)
        for group in by_group(devices)
    )


def by_group(devices: Iterable[PowerDevice]) -> list[list[PowerDevice]]:
    """Return devices by group, the first to be tried first."""
    devices = tuple(devices)
    numbers = sorted({device.group for device in devices})
    return [[device for device in devices if device.group == number] for number in numbers]


def programs_for(device: PowerDevice) -> Mapping[str, str]:
    """Return the programs that a device's agent runs, with their Debian packages."""
    return _SSH if "ssh" in device.options else AGENTS[device.agent].programs


def _unknown_agent(name: str) -> str:
    close = _close_to(name, list(AGENTS)) or _close_to(f"fence_{name}", list(AGENTS))
    if close:
        return f"unknown fence agent {name!r}; did you mean {close}?"
    return f"unknown fence agent {name!r}; supported agents: {', '.join(AGENTS)}"


def _close_to(name: str, known: Sequence[str]) -> str:
    return " or ".join(difflib.get_close_matches(name, known, _CLOSE_NAMES_MAX))


def _address_faults(address: str, pointer: str) -> Iterator[FieldError]:
    ip = _ipv6(address)
    if ip is not None and ip.is_link_local:
        why = "is a link-local address, which fence agents cannot use: specify another address"
        yield FieldError(pointer, "not_allowed", why)
    elif ip is not None or _ADDRESS.fits(address):
        return
    elif _ipv6(address.partition("]")[0].removeprefix("[")) is not None:
        yield FieldError(pointer, "bad_format", "must not have brackets; set the port separately")
    elif address.count(":") == 1 and _ADDRESS.fits(address.partition(":")[0]):
        yield FieldError(pointer, "bad_format", "must not include a port: set the port separately")
    else:
        yield FieldError(pointer, "bad_format", f"must be {_ADDRESS.text}")


def _ipv6(address: str) -> IPv6Address | None:
    """Return an address if it is one of IPv6, without an interface."""
    try:
        ip = ip_address(address)
    except ValueError:
        return None
    return ip if isinstance(ip, IPv6Address) and ip.scope_id is None else None


def _plug_faults(agent: FenceAgent, device: PowerDevice, pointer: str) -> Iterator[FieldError]:
    if agent.plug is None:
        if device.plug:
            why = f"{device.agent} controls the whole machine and takes no plug: omit it"
            yield FieldError(pointer, "not_allowed", why)
    elif not device.plug:
        yield FieldError(pointer, "missing", f"{device.agent} needs {agent.plug.text}")
    elif not agent.plug.fits(device.plug):
        yield FieldError(pointer, "bad_format", f"must be {agent.plug.text}")


def _login_faults(
    agent: FenceAgent, device: PowerDevice, password: str | None, pointer: str
) -> Iterator[FieldError]:
    needs_login = agent.login or device.options.get("snmp_version") == "3"
    if needs_login and not device.user:
        yield FieldError(f"{pointer}/user", "missing", f"{device.agent} needs a user")
    if needs_login and password == "":
        yield FieldError(f"{pointer}/password", "missing", f"{device.agent} needs a password")


def _option_faults(agent: FenceAgent, device: PowerDevice, pointer: str) -> Iterator[FieldError]:
    for name, value in device.options.items():
        form = agent.takes.get(name)
        if form is None:
            why = f"{device.agent} accepts {', '.join(sorted(agent.takes))}"
            if name == agent.plug_option or name == agent.plug_option.replace("_", "-"):
                why = "set it as the plug"
            yield FieldError(f"{pointer}/{name}", "unknown_field", f"is not a valid option; {why}")
        elif not form.fits(value):
            yield FieldError(f"{pointer}/{name}", "bad_format", f"must be {form.text}")
    for name in agent.needs:
        if name not in device.options:
            why = f"{device.agent} needs {agent.takes[name].text}"
            yield FieldError(f"{pointer}/{name}", "missing", why)
    if device.options.get("snmp_version") == "3" and "snmp_sec_level" not in device.options:
        why = (
            f"is required, or commands are not authenticated: {agent.takes['snmp_sec_level'].text}"
        )
        yield FieldError(f"{pointer}/snmp_sec_level", "missing", why)
