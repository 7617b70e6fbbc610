"""Tests expressions of placement rules: what they may say, what they read, and how they fail."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.rules.expression import Expression
from controlplane.rules.facts import (
    LIST_MAX,
    LOOP_MAX,
    NODE_FACTS,
    TEXTS,
    VM_FACTS,
    RuledCell,
    RuledVm,
    TooLong,
    read_facts,
)
from shared.errors import ValidationFailed
from shared.model import Node, Vm
from shared.parts.inventory import CpuFacts, PoolFacts
from shared.parts.spec_parts import DiskSource
from shared.records.placement_rules import EXPRESSION_MAX
from tests.worlds.api.world import inventory
from tests.worlds.scheduler.cluster_text import make_node, make_vm

ROME = RuledCell("rome", {"region": "eu"})
POOLS, FLAGS = "node.inventory.pools", "node.inventory.cpu.flags"


def the_vm() -> Vm:
    vm = make_vm("web-1", vcpus="2", memory="512", disks="fast:10", networks="lan", labels="a:b")
    disk = replace(vm.spec.disks[0], source=DiskSource(image="windows"))
    spec = replace(vm.spec, disks=(disk, replace(disk, name="data", size_gib=200, source=None)))
    return replace(vm, labels={"tier": "gold", "example.com": "1"}, spec=spec)


def a_node(**changes: Any) -> Node:
    given = {"cpu": CpuFacts(model="EPYC", flags=("avx2", "sse4_2"))} | changes
    node = make_node("n1", cpus="4", memory="4096", labels="rack:r1,example.com:1")
    return replace(node, inventory=inventory(**given))


def ask(text: str, node: Node | None = None) -> str | None:
    expression = Expression(text)
    of_vm = read_facts(expression.of_vm, RuledVm(the_vm(), "web", ROME))
    return expression.fault(of_vm | read_facts(expression.of_node, node or a_node()))


@pytest.mark.parametrize(
    "text",
    [
        "true",
        "vm.tenant == 'web' && node.labels.rack == 'r1'",
        "'rack' in node.labels && !('gpu' in node.labels)",
        "has(vm.labels.tier) && vm.labels['example.com'] == node.labels['example.com']",
        "vm.spec.disks.exists(disk, disk.size_gib > 100)",
        "vm.spec.disks.exists(disk, has(disk.source) && disk.source.image == 'windows')",
        "vm.spec.nics.all(nic, nic.network in node.inventory.networks)",
        f"{POOLS}.exists(pool, pool.name == 'default' && pool.capacity_gib >= 100)",
        f"'avx2' in {FLAGS}",
        "vm.spec.vcpus * 2 <= node.inventory.cpus && vm.spec.boot.firmware == 'bios'",
        "vm.spec.placement.node_labels.a == 'b' && vm.spec.ha.restart",
        "'filter (' != \"exists(\" // all(of this) is a comment",
    ],
)
def test_true_expression_allows_a_node_and_its_negation_does_not(text: str) -> None:
    assert ask(text) is None
    assert ask(f"!({text.partition(' //')[0]})") == ""


def test_failing_expression_says_why() -> None:
    assert ask("node.labels.zone == 'a'") == 'Key not found in map : "zone"'
    assert ask("vm.spec.disks.all(disk, disk.pool > 3)") == (
        "No matching overloads found : _>_(string, int64)"
    )
    assert ask("1 / 0 == 1") == "divide by zero"
    assert ask("vm.spec.disks.all(disk, disk.source.image == 'a')") == ""


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("vm.spec.vcpus < 'a'", "column 15: found no matching overload for '_<_' applied to"),
        ("vm.name == 'a'", "column 3: undeclared reference to 'vm.name'"),
        ("vm.tenant ==", "column 13: Syntax error"),
        ("vm.spec.vcpus", "must be true or false, not of type int"),
        ("vm.spec.disks[0].pool", "must be true or false, not of type dyn"),
        ("vm.tenant + 'a' == 'ba'", "column 11: found no matching overload for '_+_'"),
        ("vm.tenant.matches('a+')", "column 11: matches is not available"),
        ("vm.spec.disks.map(d, d.pool) == []", "column 15: map is not available"),
        (f"{FLAGS}.exists(f, f == 'a')", "column 26: exists can be used with vm.spec.disks"),
        ("[1, 2].all(x, x > 0)", "column 8: all can be used with"),
        (
            "vm.spec.disks.all(d, vm.spec.nics.exists(n, n.network == d.pool))",
            "column 35: exists cannot be used inside another",
        ),
        *(
            (
                f"vm.spec.disks.all(d, d.pool != {quoted} && vm.spec.nics.exists(n, true))",
                "exists cannot be used inside another",
            )
            for quoted in ("'''a'b'''", '"""a"b"""', "r'a\\'", "r'''a'\\'''", "'a\\'('", "'' //'\n")
        ),
    ],
)
def test_bad_expressions_are_refused_with_their_column(text: str, message: str) -> None:
    with pytest.raises(ValidationFailed) as raised:
        Expression(text)
    assert raised.value.errors[0].pointer == "/expression"
    assert message in raised.value.errors[0].message


def test_invalid_expression_names_all_of_its_faults() -> None:
    with pytest.raises(ValidationFailed) as raised:
        Expression("vm.name == 'a' || node.name == 'b'")
    assert [each.message for each in raised.value.errors] == [
        "column 3: undeclared reference to 'vm.name'",
        "column 23: undeclared reference to 'node.name'",
    ]


@pytest.mark.parametrize(
    ("text", "keys"),
    [
        ("node.labels.rack == 'a'", {"rack"}),
        ("'rack' in node.labels && node.labels[\"row\"] == 'a'", {"rack", "row"}),
        ("vm.labels.tier == 'a' && node.labels.rack == 'a'", {"rack"}),
        ("node.labels.size() > 0", None),
        ("node.labels.rack == 'a' && node.labels == {}", None),
        ("node.labels[vm.labels.tier] == 'a'", None),
        ("'rack' in node.labels // all labels", None),
    ],
)
def test_only_labels_that_are_asked_for_are_read(text: str, keys: set[str] | None) -> None:
    (use,) = (each for each in Expression(text).of_node if each.name == "node.labels")
    assert use.keys == keys


def test_every_fact_can_be_read_and_has_its_type() -> None:
    """Facts that no expression here uses would otherwise go wrong unseen."""
    for name, fact in (VM_FACTS | NODE_FACTS).items():
        same = f"{name} == {name}"
        assert ask(same) is None, name
        if fact.type in ("int", "string", "bool"):
            assert ask(f"type({name}) == {fact.type}") is None, name
        elif fact.type == TEXTS:
            assert ask(f"{name}.size() > 0") is None, name


def test_each_fact_is_explained() -> None:
    page = Path("docs/placement.md").read_text(encoding="utf-8")
    tables = [line for line in page.splitlines() if line.startswith("| `")]
    named = re.findall(
        r"`((?:vm|cell|node)\.[a-z_.]+)`", " ".join(row.split("|")[1] for row in tables)
    )
    assert named == [*VM_FACTS, *NODE_FACTS]
    (examples,) = (block for block in page.split("```")[1::2] if "novacron" not in block)
    assert all(Expression(line).of_node for line in examples.split("\n") if line)


def test_facts_that_are_too_long_are_not_read() -> None:
    pools = tuple(
        PoolFacts(name=f"p{number}", capacity_gib=1, free_gib=1) for number in range(LOOP_MAX + 1)
    )
    flags = tuple(f"f{number}" for number in range(LIST_MAX + 1))
    with pytest.raises(TooLong, match="pools is too long"):
        ask(f"{POOLS} == []", a_node(pools=pools))
    with pytest.raises(TooLong, match="flags is too long"):
        ask(f"{FLAGS} == []", a_node(cpu=CpuFacts(model="a", flags=flags)))
    with pytest.raises(TooLong, match="model is too long"):
        ask("node.inventory.cpu.model == ''", a_node(cpu=CpuFacts(model="a" * 300)))


@pytest.mark.parametrize("term", [f"{POOLS}=={POOLS}", f"{FLAGS}=={FLAGS}", f"pool in {POOLS}"])
def test_the_slowest_expressions_hold_the_interpreter_for_moments_only(term: str) -> None:
    """Each compares the longest lists, as often as fits into an expression."""
    head, tail = f"{POOLS}.all(pool, ", ")"
    count = (EXPRESSION_MAX - len(head) - len(tail)) // (len(term) + 2)
    expression = Expression(head + "&&".join([term] * count) + tail)
    pools = tuple(
        PoolFacts(name=f"{number:0256}", capacity_gib=1e5, free_gib=1) for number in range(LOOP_MAX)
    )
    flags = tuple(f"{number:0256}" for number in range(LIST_MAX))
    node = a_node(pools=pools, cpu=CpuFacts(model="a", flags=flags))
    facts = read_facts(expression.of_node, node)
    spent = []
    for _ in range(3):
        began = time.thread_time()
        assert expression.evaluate(facts) is None
        spent.append(time.thread_time() - began)
    assert min(spent) < 0.1, "20 ms were measured; a leader's term ends after 5 s without a word"


def test_without_rules_the_library_is_not_loaded() -> None:
    program = "import sys, controlplane.app; sys.exit('cel_expr_python' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
