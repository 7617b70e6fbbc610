"""Tests what people do with nodes in the console: most of all when one has died."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from controlplane.commands.node.drains import RequestDrain
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import SetCordon
from controlplane.commands.node.replacement import RecordOtherMachine
from controlplane.power.agents import AGENTS
from controlplane.sagas.drain import DRAINING
from shared.model import Node
from shared.records.identity import Role
from tests.console.conftest import Open
from tests.console.samples.cell import ADA
from tests.console.served_world import ServedWorld
from tests.worlds.commands.adoption import ODD, WEB

# The form's own table of fence agents, as the page has loaded it.
FORM_AGENTS = """async () => {
  const main = document.querySelector('script[type=module]').src;
  const { AGENTS } = await import(main.replace('main.js', 'actions/power_agents.js'));
  return AGENTS.map(({ name, port, plug, options, begins }) =>
    [name, { port, plug: !!plug, takes: Object.keys(options).sort(), begins: begins ?? {} }]);
}"""


def test_a_dead_node_is_confirmed_off_and_removed(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/nodes/n3")
    trouble = page.locator(".trouble")
    expect(trouble).to_contain_text("Its 10 VMs may still be running.")

    trouble.get_by_role("button", name="Confirm that n3 is off").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_role("button", name="Cancel")).to_be_focused()
    dialog.get_by_role("textbox").fill("n2")
    dialog.get_by_role("button", name="Confirm power-off").click()
    expect(dialog.get_by_role("alert")).to_have_text("type n3")
    assert not _node(cell, "n3").is_off
    dialog.get_by_role("textbox").fill("n3")
    dialog.get_by_role("button", name="Confirm power-off").click()

    expect(trouble).to_contain_text("n3 has been off since")
    assert _node(cell, "n3").is_off
    trouble.get_by_role("button", name="Permanently remove n3").click()
    expect(dialog.get_by_text("10 VMs will be deleted")).to_be_visible()
    expect(dialog.get_by_text("200 GiB stored only on n3")).to_be_visible()
    remove = dialog.get_by_role("button", name="Remove node and disks")
    expect(remove).to_have_attribute("aria-disabled", "true")
    dialog.get_by_role("textbox").fill("n3")
    remove.click()
    expect(page.get_by_role("heading", name="Nodes")).to_be_visible()
    assert _node(cell, "n3").lost


def test_power_devices_show_faults_at_their_fields_and_never_a_password(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for PUT")
    page = open_page(cell, "/nodes/n1?tab=power")
    page.get_by_role("button", name="Add power device").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Address").fill("10.0.0.11:623")
    dialog.get_by_label("User").fill("novacron")
    dialog.get_by_label("Password").fill("secret")
    page.keyboard.press("Enter")
    field = dialog.locator(".field", has_text="Address")
    expect(field.get_by_role("alert")).to_have_text(
        "must not include a port: set the port separately"
    )

    dialog.get_by_label("Address").fill("10.0.0.11")
    page.keyboard.press("Enter")

    expect(dialog).to_have_count(0)
    expect(page.get_by_role("cell", name="10.0.0.11")).to_be_visible()
    page.get_by_role("button", name="Edit…").click()
    expect(dialog.get_by_label("Password")).to_have_value("")
    expect(dialog.get_by_text("Leave empty to keep the stored value.")).to_be_visible()
    # An empty field keeps it.
    dialog.get_by_role("button", name="Save").click()
    expect(dialog).to_have_count(0)
    power = _node(cell, "n1").power
    assert power is not None
    assert power.devices[0].password


def test_the_form_knows_every_fence_agent(sights: ServedWorld, open_page: Open) -> None:
    page = open_page(sights, "/nodes")
    found = dict(page.evaluate(FORM_AGENTS))

    assert found.keys() == AGENTS.keys()
    for name, agent in AGENTS.items():
        form = found[name]
        assert (form["port"], form["plug"]) == (agent.port, agent.plug is not None), name
        assert form["takes"] == sorted(agent.takes), name
        assert set(agent.needs) <= form["begins"].keys(), name
        assert all(agent.takes[key].fits(value) for key, value in form["begins"].items()), name


def test_a_node_is_let_in_by_keyboard(empty_cell: ServedWorld, open_page: Open) -> None:
    page = open_page(empty_cell, "/nodes")
    expect(page.get_by_role("button", name="Add the first node")).to_be_visible()

    page.keyboard.press("n")
    expect(page.get_by_label("Node name")).to_be_focused()
    page.keyboard.type("n4")
    page.keyboard.press("Enter")

    command = page.locator("dialog pre")
    expect(command).to_contain_text(
        f"novacron-agent join --token-file - \\\n    --endpoint {empty_cell.url}"
    )
    expect(page.get_by_text("Run this as root on n4:")).to_be_visible()


def test_a_domain_is_adopted(cell: ServedWorld, open_page: Open) -> None:
    cell.world.foreign_domains = (WEB, ODD)
    page = open_page(cell, "/nodes/n1?tab=adopt")
    expect(page.get_by_role("row", name="odd")).to_contain_text("Cannot be adopted it is transient")
    expect(page.get_by_label("Select odd")).to_be_disabled()

    page.get_by_label("Select web").check()
    page.get_by_role("button", name="Watch only").click()

    adopted = page.locator(".card", has_text="Adopted from this node")
    expect(adopted.get_by_role("link", name="web")).to_be_visible()
    expect(adopted).to_contain_text("watched (read-only)")


def test_viewers_read_why_they_cannot_act(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/nodes/n3", cookie=cell.user_cookie("ada", Role.VIEWER))

    confirm = page.get_by_role("button", name="Confirm that n3 is off")

    expect(confirm).to_have_attribute("aria-disabled", "true")
    expect(confirm).to_have_attribute("title", "your role does not have the permission nodes:write")


def test_a_drain_under_way_is_shown_first(cell: ServedWorld, open_page: Open) -> None:
    drain = RequestDrain(
        node_id=_node(cell, "n1").id,
        reason="new fans",
        skip=(),
        steps=DRAINING.names,
        no_return=DRAINING.no_return,
        by=ADA,
    )
    page = open_page(cell, "/nodes/n1")
    expect(page.get_by_role("heading", name="Last ten minutes")).to_be_visible()

    cell.apply(drain)

    expect(page.get_by_role("heading", name="Drain of n1")).to_be_visible()
    expect(page.get_by_role("progressbar", name="Drain of n1")).to_be_visible()


def test_a_node_that_is_off_is_found_by_its_state(cell: ServedWorld, open_page: Open) -> None:
    cell.apply(ConfirmOff(node_id=_node(cell, "n3").id, by=ADA))
    page = open_page(cell, "/nodes")
    expect(page.get_by_text("4 nodes · ready 3 · off 1 · cordoned 1")).to_be_visible()

    page.get_by_label("Search nodes").fill("state:off")

    expect(_names(page)).to_have_text(["n3"])
    assert page.url.endswith("/nodes?q=state%3Aoff")


def test_fencing_is_enabled_again_and_the_cordon_stays(cell: ServedWorld, open_page: Open) -> None:
    node_id = _node(cell, "n1").id
    cell.apply(SetCordon(node_id=node_id, cordoned=True, reason="cables", hands_off=True, by=ADA))
    page = open_page(cell, f"/nodes/{node_id}")

    page.get_by_role("button", name="Enable fencing…").click()
    page.get_by_role("button", name="Enable fencing", exact=True).click()

    expect(page.get_by_text("Automatic fencing is disabled")).to_have_count(0)
    node = _node(cell, "n1")
    assert (node.cordoned, node.cordon_reason, node.hands_off) == (True, "cables", False)


def test_another_machine_with_a_nodes_certificate_is_shown(
    cell: ServedWorld, open_page: Open
) -> None:
    cell.apply(
        RecordOtherMachine(
            name="n3",
            address="192.0.2.99",
            boot_id="boot of a copy",
            identity=None,
            running_guests=2,
            concurrent=False,
        )
    )
    page = open_page(cell, "/nodes/n3")
    band = page.get_by_text("It runs 2 VMs, which may now run twice.")
    expect(band).to_contain_text("192.0.2.99")

    page.get_by_role("button", name="Confirm old machine off").click()

    expect(page.get_by_role("dialog").get_by_role("textbox")).to_be_visible()


def _names(page: Page) -> object:
    return page.locator(".grid-row [data-column=name]")


def _node(served: ServedWorld, name: str) -> Node:
    def find() -> Node:
        node_id = served.world.state.node_id_by_name(name)
        assert node_id is not None
        return served.world.state.nodes[node_id].record

    return served.call(find)
