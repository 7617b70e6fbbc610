"""Asks single power devices with Debian's fence agents, each run as a process of its own.

An agent's action "off" asks the device until it reports "off"; its exit status 0 says so, also for
a machine that was off before. Agents get everything on standard input. Those for IPMI and SNMP put
the password into the arguments of the programs that they run, which other users of the machine can
read.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shutil
import signal
from collections.abc import Iterator, Mapping
from weakref import WeakValueDictionary

from msgspec import Struct

from controlplane.crypto.encryption import Encryptor
from controlplane.power.agents import (
    AGENTS,
    CA,
    NO_OUTLET,
    FenceAgent,
    place_of,
    programs_for,
    text_for,
)
from controlplane.power.agents import limit_s as limit_of
from controlplane.power.device_groups import Action, Answer, DeviceGroups
from controlplane.power.passwords import password_of
from shared.errors import NovacronError
from shared.model import Node
from shared.parts.node_power import PowerDevice
from shared.runtime import linux

# A killed process ends at once, unless it waits for a disk.
KILLED_WITHIN_S = 5.0
SEARCH_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
PACKAGE = "fence-agents"
# Python 3.11 warns of modules that some agents use, which would hide the reason of a failure.
_ENVIRONMENT = {"LC_ALL": "C.UTF-8", "PYTHONWARNINGS": "ignore"}
# A failing agent repeats itself; its reason is at the end.
_REASON_MAX = 300
_LOG_PREFIX = re.compile(r"^(?:[\d-]+ [\d:,]+ [A-Z]+: |[A-Z]+:root:)")
_MISSING = re.compile(f"{NO_OUTLET}|noSuchName")
# Differs in each process, so that one reason would look like many.
_OBJECT = re.compile(r"<[\w.]+ object at 0x[0-9a-f]+>:? ?")
_USAGE = "Please use '-h' for usage"


# The power that an exit status stands for; all others are failures.
_POWER_BY_STATUS: dict[Action, dict[int, bool]] = {
    Action.OFF: {0: False},
    Action.ON: {0: True},
    Action.STATUS: {0: True, 2: False},
}


class _Hint(Struct, frozen=True):
    """What an agent's text means, and what to do."""

    pattern: str
    advice: str


# The first that matches counts. Most agents report a wrong password as a plug without a status.
_HINTS = (
    _Hint(
        "(?i)certificate.verify.failed|CERTIFICATE_VERIFY",
        "its certificate is signed by an unknown CA: specify that CA's certificate (option ca)",
    ),
    _Hint(
        "(?i)timed out waiting to power off",
        "the account may lack permission to control power: check that first. Otherwise the device "
        "accepted the command, but the machine is still on: check the machine, then retry",
    ),
    _Hint(
        f"{NO_OUTLET}|noSuchName|Failed object|not known whether",
        "check the plug, and whether the device is restarting",
    ),
    _Hint(
        "(?i)timed out|timeout|no route|refused|unreachable|max retries|resolve|unknown host",
        "the device does not respond: check its address and port, and the network to it",
    ),
    _Hint(
        "(?i)login|password|privilege|plug status|PowerState|power information|Authentication",
        "check user, password, plug and options; the device may also be restarting",
    ),
)


class FenceAgents(DeviceGroups):
    """``search_path`` is where the agents are."""

    def __init__(
        self,
        encryptor: Encryptor | None,
        search_path: str = SEARCH_PATH,
        deadline_s: float | None = None,
    ) -> None:
        """``deadline_s`` replaces the limits of all agents."""
        self._encryptor = encryptor
        self._search_path = search_path
        self._deadline_s = deadline_s
        # Controllers and power strips serve few sessions; some refuse a second one.
        self._busy: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def ask(self, node: Node, device: PowerDevice, action: Action) -> Answer:
        agent = AGENTS.get(device.agent)
        if agent is None:
            return Answer(
                why=f"this release cannot run {device.agent}: choose another (novacron node power)"
            )
        program = shutil.which(device.agent, path=self._search_path)
        if program is None:
            return Answer(
                why=f"{device.agent} is not installed on this replica: apt-get install {PACKAGE}"
            )
        try:
            password = password_of(self._encryptor, node.id, device)
        except NovacronError as error:
            return Answer(why=str(error))
        limit_s = self._deadline_s or limit_of(device, switching=action is not Action.STATUS)
        lock = self._busy.setdefault(place_of(device.address), asyncio.Lock())
        try:
            async with lock:
                given = agent_input(agent, device, password, action)
                ended = await self._run(program, given, device, limit_s)
        except OSError as error:
            return Answer(why=f"this replica cannot start {program}: {error.strerror or error}")
        if ended is None:
            return Answer(
                why=(
                    f"no response within {limit_s:g} s: restart the device, and check the network "
                    "to it"
                )
            )
        status, text = ended
        is_on = _POWER_BY_STATUS[action].get(status)
        if is_on is not None:
            return Answer(is_on)
        if action is Action.STATUS and _MISSING.search(text):
            # As wrong as a device that says "off" of a machine that is on.
            return Answer(is_on=False)
        for needed, package in programs_for(device).items():
            if shutil.which(needed, path=self._search_path) is None:
                return Answer(
                    why=f"it needs {needed}, which this replica lacks: apt-get install {package}"
                )
        return Answer(why=reason_in(text.replace(password, "…") if password else text))

    async def _run(
        self, program: str, given: str, device: PowerDevice, limit_s: float
    ) -> tuple[int, str] | None:
        """Run an agent and return its exit status and errors; None if it took too long."""
        with _ca_file(device) as (environment, descriptors):
            process = await asyncio.create_subprocess_exec(
                program,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.DEVNULL,
                stderr=asyncio.subprocess.PIPE,
                env={"PATH": self._search_path, **_ENVIRONMENT, **environment},
                cwd="/",
                pass_fds=descriptors,
                start_new_session=True,
            )
            errors = None
            try:
                async with asyncio.timeout(limit_s):
                    _, errors = await process.communicate(given.encode())
            except TimeoutError:
                return None
            finally:
                if errors is None:
                    await _kill(process)
        assert process.returncode is not None, "it has closed its output and ended"
        return process.returncode, errors.decode(errors="replace")


async def _kill(process: asyncio.subprocess.Process) -> None:
    """End an agent with its own processes; otherwise they and their pipes would stay."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    with contextlib.suppress(TimeoutError):
        # `wait` can return before a child has closed the pipe.
        await asyncio.wait_for(process.communicate(), KILLED_WITHIN_S)


def agent_input(agent: FenceAgent, device: PowerDevice, password: str, action: Action) -> str:
    """Return what an agent reads on standard input: an option a line, the value in quotes."""
    options = {
        "action": action.value,
        "ip": text_for(agent, device.address),
        **agent.always,
    }
    if device.port is not None:
        options["ipport"] = str(device.port)
    if device.plug:
        options[agent.plug_option] = device.plug
    if device.user:
        options["username"] = device.user
    options |= {name: value for name, value in device.options.items() if name != CA}
    if password:
        options |= dict.fromkeys(_password_options(options), password)
    return "".join(f'{name}="{value}"\n' for name, value in options.items())


def _password_options(options: Mapping[str, str]) -> tuple[str, ...]:
    """Return the options that take the password: in SNMP 1 and 2c it is the community."""
    if options.get("snmp_version", "3") != "3":
        return ("community",)
    is_private = options.get("snmp_sec_level") == "authPriv"
    return ("password", "snmp_priv_passwd") if is_private else ("password",)


def _lines(text: str) -> list[str]:
    return [_LOG_PREFIX.sub("", line).strip() for line in text.splitlines()]


def reason_in(text: str) -> str:
    """Return the reason in an agent's errors, with what to do if that is known."""
    last_line = next((line for line in reversed(_lines(text)) if line and line != _USAGE), "")
    reason = _OBJECT.sub("", last_line)[-_REASON_MAX:] or "it failed without an error message"
    advice = next((hint.advice for hint in _HINTS if re.search(hint.pattern, last_line)), "")
    return f"{reason}: {advice}" if advice else reason


@contextlib.contextmanager
def _ca_file(device: PowerDevice) -> Iterator[tuple[dict[str, str], tuple[int, ...]]]:
    """Yield the environment and the open files by which an agent gets a device's own CA."""
    certificate = device.options.get(CA)
    if certificate is None:
        yield {}, ()
        return
    descriptor = linux.memfd_create("ca")
    try:
        os.write(descriptor, certificate.encode())
        yield {"REQUESTS_CA_BUNDLE": f"/dev/fd/{descriptor}"}, (descriptor,)
    finally:
        os.close(descriptor)
