"""The soak test's ledger fails a run for each harm to a guest that nobody has announced."""

from __future__ import annotations

import io

import pytest

from tests.lab.layout import REPOSITORY
from tests.soak.guest import CLOSED_PORT, OPEN_PORT
from tests.soak.history import History
from tests.soak.ledger import EMPTY, Block, Ledger
from tests.soak.planted import BUGS

VM, CLONE = "vm-1", "vm-2"


class Story:
    """A guest whose boot 1 has written the blocks 1 to 10 on n1, at the times 1 to 10."""

    def __init__(self):
        self.history, self.has_migrated = History(io.StringIO()), False
        self.ledger = Ledger(self.history, lambda vm_id: self.has_migrated)
        self.guest = self.ledger.guest(VM)
        for number in range(1, 11):
            self.write(number, at=number)

    def write(self, number, at, node="n1"):
        self.ledger.wrote(VM, node, Block(1, number), EMPTY, at)

    def boot(self, found, boot=2, vm_id=VM, at=20):
        self.ledger.wrote(vm_id, "n1", Block(boot, found.number + 1), found, at)


@pytest.fixture
def story():
    return Story()


@pytest.mark.parametrize(
    ("cause", "found", "failure"),
    [
        ("", 10, "restarted without a cause"),
        ("request", 10, ""),
        ("request", 11, ""),
        ("request", 9, "has lost blocks"),
        ("revert", 5, ""),
        ("revert", 4, "has lost blocks"),
        ("finished revert", 10, "restarted without a cause"),
        ("migration", 10, ""),
        ("migration", 9, "has lost blocks"),
        ("power", 10, ""),
    ],
)
def test_a_boot_needs_a_cause_and_all_acknowledged_blocks(story, cause, found, failure):
    if cause in ("request", "revert", "finished revert"):
        story.ledger.may_stop(VM, 11, story.guest.floor_at(5.5) if "revert" in cause else ())
    if cause == "finished revert":
        story.ledger.runs_again(VM)
    story.has_migrated, story.guest.lost_node = cause == "migration", cause == "power"

    story.boot(Block(1, found))

    assert failure in story.history.failure
    assert bool(story.history.failure) == bool(failure)


@pytest.mark.parametrize(("node", "fails"), [("n2", False), ("n1", True)])
def test_only_a_migration_excuses_a_panic(story, node, fails):
    story.ledger.panicked(VM, node)

    story.boot(Block(1, 10))

    assert bool(story.history.failure) == fails


def test_blocks_that_a_lost_node_has_taken_await_an_explanation(story):
    story.guest.lost_node = True

    story.boot(Block(1, 7))

    assert (story.guest.doubted, story.history.failure) == (Block(1, 7), "")


@pytest.mark.parametrize(
    ("losses", "fails"),
    [
        ({(7, 12)}, False),
        ({(8, 12)}, True),
        ({(7, -30)}, True),
        (set(), True),
        ({(7, 12), (14, 18)}, False),
        ({(7, -30), (14, 18)}, True),
    ],
)
def test_only_the_losses_of_failovers_since_the_last_line_explain_them(story, losses, fails):
    story.guest.lost_node, story.guest.losses = True, losses
    story.boot(Block(1, 7))

    story.ledger.explain_loss(VM)

    assert (story.guest.doubted, "has lost blocks" in story.history.failure) == (None, fails)


@pytest.mark.parametrize(
    ("copied_at", "found", "fails"),
    [
        (19, Block(1, 7), False),
        (19, Block(1, 6), True),
        (9, Block(1, 7), True),
        (20, Block(2, 8), False),
        (20, Block(1, 7), True),
    ],
)
def test_a_copy_made_during_a_failovers_boot_may_lack_only_its_loss(story, copied_at, found, fails):
    story.guest.lost_node = True
    story.boot(Block(1, 7))
    story.guest.losses = {(7, 12)}
    story.ledger.explain_loss(VM)
    story.ledger.wrote(VM, "n1", Block(2, 9), Block(1, 7), 21)
    story.boot(found, boot=3, at=40)

    story.guest.losses = {(copied_at, 30)}
    story.ledger.explain_loss(VM)

    assert ("has lost blocks" in story.history.failure) == fails


def test_a_disk_from_before_a_revert_does_not_count_for_its_higher_numbers(story):
    story.ledger.may_stop(VM, 11, story.guest.floor_at(3))
    story.boot(Block(1, 3))
    story.ledger.runs_again(VM)
    story.ledger.may_stop(VM, 21)

    story.boot(Block(1, 10), boot=3, at=30)

    assert "has lost blocks" in story.history.failure


@pytest.mark.parametrize(("found", "fails"), [(6, False), (5, True)])
def test_a_clone_has_what_was_written_before_its_request(story, found, fails):
    story.ledger.promise("copy", story.guest.floor_at(6))
    story.boot(Block(1, found), vm_id=CLONE)

    story.ledger.identify(CLONE, "copy")

    assert bool(story.history.failure) == fails


@pytest.mark.parametrize(("nodes", "fails"), [("212222", False), ("212121", True)])
def test_a_guest_that_writes_on_two_nodes_in_turn_runs_twice(story, nodes, fails):
    for step, node in enumerate(nodes):
        story.write(11 + step, at=10.5 + step / 2, node=f"n{node}")

    assert ("runs twice" in story.history.failure) == fails


@pytest.mark.parametrize(("fault_s", "fails"), [(20, False), (10, True)])
def test_a_long_pause_needs_a_fault(story, fault_s, fails):
    story.ledger.may_stall(20, 20 + fault_s)

    story.write(11, at=70)

    assert ("stood still" in story.history.failure) == fails


@pytest.mark.parametrize(
    ("boot", "read_at", "fails"), [(1, 40, False), (2, 40, True), (1, 69, True)]
)
def test_a_slow_scan_is_no_pause(story, boot, read_at, fails):
    story.ledger.read(VM, boot, read_at)
    story.write(11, at=70)

    assert ("stood still" in story.history.failure) == fails


@pytest.mark.parametrize(("boot", "fails"), [(1, False), (2, True)])
def test_only_a_new_boot_of_a_migrated_guest_proves_a_loss(story, boot, fails):
    story.has_migrated = True

    story.ledger.complained(VM, boot, "lacks 1 blocks")

    assert bool(story.history.failure) == fails


def test_users_leave_a_guest_alone_from_its_complaint_to_its_next_boot(story):
    story.has_migrated = True
    assert story.guest.is_known

    story.ledger.complained(VM, 1, "lacks 1 blocks")
    assert not story.guest.is_known

    story.boot(Block(1, 10))
    assert story.guest.is_known


@pytest.mark.parametrize(("port", "fails"), [(OPEN_PORT, False), (CLOSED_PORT, True)])
def test_a_closed_port_must_stay_silent(story, port, fails):
    story.ledger.heard(VM, port, 11)

    assert bool(story.history.failure) == fails


@pytest.mark.parametrize("bug", BUGS.values(), ids=BUGS)
def test_each_planted_bug_still_fits_the_product(bug):
    assert (REPOSITORY / bug.file).read_text().count(bug.old) == 1
