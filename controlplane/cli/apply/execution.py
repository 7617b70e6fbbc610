"""Carries out a plan, stage by stage.

All creations of a stage are sent before the first is awaited, so that VMs start together. Updates
run one at a time, so that at most one VM is stopped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from controlplane.cli.apply.export import exported
from controlplane.cli.apply.plan import Action, Step
from sdk import objects
from sdk.errors import ApiError, ClientError, Unreachable
from sdk.objects import ChangeRefused, Created, Effect, Fields, Inventory


class Execution:
    """``failures`` has the error of each step that failed; steps that need one are skipped.

    ``save_secrets`` gets what the API returns only once.
    """

    def __init__(
        self,
        tell: Callable[[str], None],
        save_secrets: Callable[[Step, dict[str, str]], None],
        timeout_s: float | None,
    ) -> None:
        self._tell = tell
        self._save_secrets = save_secrets
        self._timeout_s = timeout_s
        self.failures: dict[Step, ClientError] = {}

    def run(self, stages: list[list[Step]]) -> None:
        """Raises Unreachable: without an API, each further step would only wait and fail."""
        for stage in stages:
            steps = [step for step in stage if _has_work(step) and not self._is_blocked(step)]
            created: dict[Step, Created] = {}
            for step in (step for step in steps if step.action in (Action.CREATE, Action.REPLACE)):
                with self._recording(step):
                    created[step] = self._create(step)
            for step in (step for step in steps if step not in self.failures):
                with self._recording(step):
                    self._complete(step, created.get(step))
                    verb = "ready" if step.action is Action.NONE else f"{step.action}d"
                    self._tell(f"{step.declaration.title}: {verb}")

    def _is_blocked(self, step: Step) -> bool:
        failed = next((other for other in step.needs if other in self.failures), None)
        if failed is not None:
            self.failures[step] = ChangeRefused(f"skipped: it needs {failed.declaration.title}")
        return failed is not None

    @contextmanager
    def _recording(self, step: Step) -> Iterator[None]:
        try:
            yield
        except Unreachable:
            raise
        except ClientError as error:
            self.failures[step] = error

    def _create(self, step: Step) -> Created:
        item, inventory = step.declaration, _fresh(step)
        if step.view is not None:
            objects.delete(inventory, item.kind, step.view["id"], self._timeout_s)
        try:
            created = objects.create(inventory, item.kind, item.fields)
        except ApiError:
            if view := item.kind.find(inventory, item.fields):
                return self._adopt(step, view)
            self._roll_back(step)
            raise
        if created.secrets:
            self._save_secrets(step, created.secrets)
        return created

    def _adopt(self, step: Step, view: Fields) -> Created:
        """Continue with the object that another run has created since the plan."""
        item, inventory = step.declaration, _fresh(step)
        if item.kind.compare(inventory, item.kind.creation(item.fields), view):
            # The other run may be ahead, and have set the remaining fields.
            found = item.kind.compare(inventory, item.fields, view)
            if any(difference.effect is not Effect.IN_PLACE for difference in found):
                raise ChangeRefused("someone has just created it with other fields: plan again")
        operations = objects.open_operations(inventory, view["id"])
        return Created(view["id"], operations[0]["id"] if operations else "")

    def _roll_back(self, step: Step) -> None:
        """Create a deleted object again as it was, since its replacement was refused."""
        item, inventory = step.declaration, _fresh(step)
        if step.view is None:
            return
        old = item.kind.describe(inventory, step.view)
        # Without its secret, it would only look like the old one.
        if not (item.kind.secrets.intersection(item.fields) or item.kind.generated_secrets(old)):
            with suppress(ApiError):
                created = objects.create(inventory, item.kind, exported(item.kind, old))
                objects.finish(inventory, item.kind, old, created, self._timeout_s)
                self._tell(f"{item.title}: restored, because its replacement was refused")
                return
        self._tell(f"{item.title}: deleted, and its replacement was refused")

    def _complete(self, step: Step, created: Created | None) -> None:
        item, inventory = step.declaration, _fresh(step)
        if created is not None:
            objects.finish(inventory, item.kind, item.fields, created, self._timeout_s)
            return
        if step.operation:
            inventory.transport.wait(step.operation, self._timeout_s, tenant=inventory.tenant)
        if step.has(Effect.STOP) and any(other.has(Effect.STOP) for other in self._attempted()):
            raise ChangeRefused("not stopped, because the change of another stopped VM has failed")
        if step.view is not None and step.differences:
            objects.update(
                inventory, item.kind, item.fields, step.view, step.differences, self._timeout_s
            )

    def _attempted(self) -> Iterator[Step]:
        return (step for step in self.failures if not any(map(self.failures.get, step.needs)))


def _has_work(step: Step) -> bool:
    return step.action is not Action.NONE or bool(step.operation)


def _fresh(step: Step) -> Inventory:
    """Return an inventory without the plan's cached lists, which earlier steps have outdated."""
    return Inventory(step.inventory.transport, step.inventory.tenant)
