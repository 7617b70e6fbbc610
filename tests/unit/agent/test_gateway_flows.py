"""Tests which connections the role's ``ovn_gateway.py`` flushes, and which hosts it probes."""

from __future__ import annotations

from types import ModuleType, SimpleNamespace

import pytest

from tests.lab.layout import REPOSITORY

PROGRAM = REPOSITORY / "ansible/roles/agent/files/ovn_gateway.py"
FLOATING, OLD, NEW = "192.0.2.11", "10.0.0.3", "10.0.0.4"
LOST = [
    (f"ct_nw_dst={FLOATING}", f"ct_nw_src={OLD}"),
    (f"ct_nw_src={OLD}", f"ct_nw_dst={FLOATING}"),
]
GAINED = [(f"ct_nw_src={NEW},ct_nw_proto=17", "ct_nw_dst=192.0.2.10")]
ROUTER, CLIENT = "192.0.2.10", "198.51.100.7"
# The flow by which packets enter the router, which has the zones 5 and 6.
ENTRY = (
    " table=65, priority=100,reg15=0x3,metadata=0x1 actions=clone(ct_clear,set_field:0->reg11,"
    "set_field:0->reg12,set_field:0->reg13,set_field:0x5->reg11,set_field:0x6->reg12,"
    "set_field:0x3->metadata,set_field:0x2->reg14,resubmit(,8))\n"
)


def tracked(source: str, destination: str, replier: str, replied_to: str, zone: int = 5) -> str:
    return (
        f"udp,orig=(src={source},dst={destination},sport=9,dport=53),"
        f"reply=(src={replier},dst={replied_to},sport=53,dport=9),zone={zone}"
    )


def flows(vm: str = "", *, key: int = 3, is_active: bool = True, hosts: int = 1) -> str:
    """Return the flows of a router at 192.0.2.10, as OVN 23.03 and 25.03 write them."""
    port = f"reg14=0x2,metadata={key:#x}"
    lines = [f"table=8, priority=50,{port},dl_dst=06:6e:c0:00:02:0a actions=resubmit(,9)"]
    if vm:
        action = f"ct(commit,table=16,zone=NXM_NX_REG11[0..15],nat(dst={vm}))"
        lines.append(f"table=15, priority=100,ip,{port},nw_dst={FLOATING} actions={action}")
    learned = [
        f"table=67, priority=100,arp,reg0={0xC0000201 + host:#x},{port},dl_src=02:00:00:00:00:01 "
        "actions=set_field:0x40/0x40->reg10"
        for host in range(hosts)
    ]
    return "".join(f" cookie=0x1, {line}\n" for line in lines * is_active + learned)


class Gateway:
    """The program, with a switch that records its calls."""

    def __init__(self) -> None:
        self.program = ModuleType(PROGRAM.stem)
        exec(compile(PROGRAM.read_text(), PROGRAM, "exec"), vars(self.program))
        self.program._ofctl = self._ofctl
        self.program._has_current_flows = lambda: self.is_current
        self.program._target = str
        self.is_current = self.is_up = True
        self._flusher = self.program.ConnectionFlusher()
        self._prober = self.program.NeighbourProber()
        self._calls = []

    def flushes(self, flows: str) -> list[tuple[str, ...]]:
        self._calls.clear()
        self._flusher.flush(self.program.parse_routers(flows))
        return [arguments[2:] for arguments, _ in self._calls]

    def catches_up(self, flows: str, *connections: str) -> list[tuple[str, ...]]:
        self.program._run = lambda *_: "".join(f"{line}\n" for line in connections)
        self._calls.clear()
        self._flusher.catch_up(self.program.parse_routers(flows), "system")
        return [arguments[2:] for arguments, _ in self._calls if arguments[0] == "ct-flush"]

    def probes(self, flows: str) -> list[str]:
        self._calls.clear()
        self._prober.probe(self.program.parse_routers(flows))
        return [line for _, stdin in self._calls for line in stdin.splitlines()]

    def _ofctl(self, *arguments: str, stdin: str = "") -> str:
        if not self.is_up:
            raise OSError("br-int is not a bridge or a socket")
        self._calls.append((arguments, stdin))
        return ENTRY


@pytest.mark.parametrize(
    ("dumps", "flushed"),
    [
        ((flows(OLD),), []),
        ((flows(OLD), flows(OLD)), []),
        ((flows(OLD), flows()), LOST),
        ((flows(), flows(NEW)), GAINED),
        ((flows(OLD), flows(NEW)), LOST + GAINED),
        ((flows(OLD), flows(NEW), flows(NEW)), LOST + GAINED),
        ((flows(OLD), flows(NEW), flows(NEW), flows(NEW)), []),
        ((flows(OLD), ""), []),
        ((flows(OLD), "", flows(OLD)), []),
        ((flows(OLD), flows(is_active=False), flows(NEW)), LOST + GAINED),
        ((flows(OLD), flows() + flows(OLD, key=4)), LOST),
    ],
    ids=[
        *("start", "unchanged", "detached", "attached", "moved", "again", "only twice"),
        *("switch is empty", "switch has restarted", "moved at another gateway", "other router"),
    ],
)
def test_only_outdated_connections_are_flushed(dumps, flushed):
    gateway = Gateway()
    assert [gateway.flushes(dump) for dump in dumps][-1] == flushed


@pytest.mark.parametrize(
    ("vm", "connection", "flushed"),
    [
        (NEW, tracked(CLIENT, FLOATING, OLD, CLIENT), LOST),
        (NEW, tracked(OLD, CLIENT, CLIENT, FLOATING, zone=6), LOST),
        ("", tracked(OLD, CLIENT, CLIENT, FLOATING, zone=6), LOST),
        (NEW, tracked(NEW, CLIENT, CLIENT, ROUTER, zone=6), GAINED),
        (NEW, tracked(CLIENT, FLOATING, NEW, CLIENT), []),
        (NEW, tracked(NEW, CLIENT, CLIENT, FLOATING, zone=6), []),
        (NEW, tracked(OLD, CLIENT, CLIENT, ROUTER, zone=6), []),
        (NEW, tracked(CLIENT, FLOATING, FLOATING, CLIENT), []),
        (NEW, tracked(CLIENT, "192.0.2.12", OLD, CLIENT), []),
        (NEW, tracked(OLD, CLIENT, CLIENT, "192.0.2.13", zone=7), []),
    ],
    ids=[
        *("moved, inbound", "moved, outbound", "detached", "attached", "current, inbound"),
        *("current, outbound", "SNAT", "not translated", "load balancer", "other router"),
    ],
)
def test_changes_before_the_start_are_found_in_the_connections(vm, connection, flushed):
    gateway = Gateway()
    assert gateway.catches_up(flows(vm), connection) == flushed
    assert gateway.flushes(flows(vm)) == flushed
    assert gateway.catches_up(flows(vm), connection) == []


def test_udp_flows_of_a_removed_backend_are_flushed():
    match = "metadata=0x3,nw_dst=192.0.2.12,tp_dst=53"
    program = Gateway().program

    def router(*backends):
        buckets = ",".join(f"bucket=actions=ct(commit,nat(dst={b}:53))" for b in backends)
        flow = f"table=15, priority=120,ct_state=+new-rel+trk,udp,{match} actions=group:1"
        program._ofctl = lambda *call: f"group_id=1,{buckets}" if "dump-groups" in call else flow
        routers = program.parse_routers(flows())
        program.add_balancers(routers)
        return routers["0x3"]

    frontend = "ct_nw_dst=192.0.2.12,ct_tp_dst=53,ct_nw_proto=17"
    removed = (frontend, f"ct_nw_src={OLD},ct_tp_src=53")
    assert program.stale_connections(router(OLD, NEW), router(NEW)) == {removed}
    assert program.stale_connections(router(NEW), router(OLD, NEW)) == set()
    (without,) = program.parse_routers(flows()).values()
    assert program.stale_connections(router(OLD), without) == {removed}
    assert program.stale_connections(without, router(NEW)) == {(frontend, "ct_nw_proto=17")}


def test_flush_that_has_failed_is_repeated():
    gateway = Gateway()
    gateway.flushes(flows(OLD))
    gateway.is_up = False
    with pytest.raises(OSError, match="not a bridge"):
        gateway.flushes(flows())
    gateway.is_up = True
    assert gateway.flushes(flows()) == LOST


def test_result_of_each_pass_is_written_for_the_agent(tmp_path):
    gateway, written = Gateway(), []
    program = gateway.program
    program.STATUS = tmp_path / "status"

    def sleep(_):
        written.append(program.STATUS.read_text())
        if not gateway.is_up:
            raise KeyboardInterrupt
        gateway.is_up = False

    program.time = SimpleNamespace(sleep=sleep, monotonic=lambda: 0.0)
    with pytest.raises(KeyboardInterrupt):
        program.main("system")
    assert written == ["", "the routers cannot be updated: br-int is not a bridge or a socket"]


def test_active_gateway_asks_for_a_neighbour_from_the_router_s_address():
    (line,) = Gateway().probes(flows())
    assert "08060001080006040001066ec000020ac000020a000000000000c0000201 " in line
    assert "set_field:0x3->metadata" in line


def test_standby_or_outdated_gateway_sends_no_probe():
    assert Gateway().probes(flows(is_active=False)) == []
    outdated = Gateway()
    outdated.is_current = False
    assert outdated.probes(flows()) == []


def test_many_neighbours_are_probed_in_turns():
    gateway, dump = Gateway(), flows(hosts=150)
    first, second = gateway.probes(dump), gateway.probes(dump)
    assert (len(first), len({*first, *second})) == (100, 150)
