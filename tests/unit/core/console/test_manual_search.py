"""Tests that the manual's search finds pages by the terms that administrators know."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from controlplane.console.files import own_files
from controlplane.console.manual import Manual
from tests.worlds.api.world import World

FIRST_RESULTS = {
    "high availability": "node-loss",
    "HA": "node-loss",
    "fencing": "node-loss",
    "replication": "standbys",
    "DRS": "balance",
    "autoscaling": "vm-groups",
    "office hours": "schedules",
    "SSO": "sign-on",
    "Active Directory": "sign-on",
    "two-factor": "teams",
    "RBAC": "teams",
    "quota": "teams",
    "disaster recovery": "disaster-recovery",
    "backup": "backup",
    "how do I restore a backup?": "backup",
    "backup job": "backup",
    "enable HA": "node-loss",
    "add user": "teams",
    "rollback snapshot": "use-vms",
    "live migration": "maintenance",
    "vMotion": "maintenance",
    "maintenance mode": "maintenance",
    "snapshot": "use-vms",
    "cloud-init": "use-vms",
    "datastore": "storage",
    "thin provisioning": "storage",
    "NFS": "storage",
    "VLAN": "networks",
    "SDN": "networks",
    "GPU passthrough": "devices",
    "anti-affinity": "placement",
    "Windows": "windows",
    "chargeback": "costs",
    "syslog": "sinks",
    "troubleshooting": "troubleshooting",
    "error codes": "problems",
    "host updates": "hosts",
    "reboot node": "hosts",
    "shut down cluster": "cluster-shutdown",
    "change ip of node": "hosts",
    "guest agent": "use-vms",
    "convert to template": "use-vms",
    "trim discard": "storage",
    "start order": "node-loss",
}


def results_of(page: str) -> list[str]:
    return re.findall(r'class="result"><h2><a href="/docs/([^"]+)"', page)


async def test_usual_terms_find_their_page_first() -> None:
    first = {}
    async with World().client(token=None) as client:
        for term in FIRST_RESULTS:
            answer = await client.get("/docs/search", params={"q": term})
            first[term] = next(iter(results_of(answer.text)), "").partition(".md")[0]
    assert first == FIRST_RESULTS


@pytest.fixture
def manual(tmp_path: Path) -> Manual:
    pages = {
        "README.md": "# Index\n\n## All\n\n| [C](topic.md) | fencing |\n",
        "body.md": "# A\n\nIt has a fence, a fence and a `<fence>`.\n",
        "heading.md": "# B\n\n## Fence a node\n\nText.\n",
        "topic.md": "# C\n\nText.\n",
        "title.md": "# Fencing\n\nText.\n",
    }
    for name, text in pages.items():
        (tmp_path / name).write_text(text)
    return Manual(own_files(), tmp_path)


def test_title_ranks_above_topic_heading_and_text(manual: Manual) -> None:
    page = manual.search("fenced").body.decode()
    assert results_of(page) == ["title.md", "topic.md", "heading.md#fence-a-node", "body.md"]
    assert "&lt;<mark>fence</mark>&gt;" in page


@pytest.mark.parametrize(
    "query",
    [
        "",
        "HA",
        '"',
        "fence OR x",
        "title:(*",
        "\0",
        "日本語",
        "x " * 9_000,
        '"><script>',
        "@PAGES@",
    ],
    ids=lambda query: ascii(query[:12]),
)
def test_a_query_is_only_text(manual: Manual, query: str) -> None:
    page = manual.search(query).body.decode()
    assert "No page matches" in page
    assert "<script>" not in page
    assert page.count('href="/docs/topic.md"') == 1
