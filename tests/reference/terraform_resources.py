"""Renders the reference of the Terraform provider from its schema: one page for each resource."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from controlplane.cli.terraform import plugin_pb2 as pb
from controlplane.cli.terraform.schema import OPTIONS, ResourceType
from sdk.objects import KINDS
from tests.reference.markdown import fill

FOLDER = "docs/terraform-resources"
RESOURCES = sorted(map(ResourceType, KINDS.values()), key=lambda resource: resource.name)
_NESTINGS = {pb.Nested.SINGLE: "object", pb.Nested.LIST: "list", pb.Nested.MAP: "map"}
_CONSENT = "[consent](../terraform.md#changes-that-lose-data-or-stop-a-vm)"


def pages() -> dict[str, Callable[[], str]]:
    found = {f"{FOLDER}/{resource.name}.md": partial(_page, resource) for resource in RESOURCES}
    return {f"{FOLDER}/README.md": _index, **found}


def _index() -> str:
    links = "".join(f"- [{resource.name}]({resource.name}.md)\n" for resource in RESOURCES)
    text = "Each resource of the [provider](../terraform.md) is also a data source."
    return f"# Terraform resources\n\n{text}\n\n{links}"


def _page(resource: ResourceType) -> str:
    attributes = [a for a in resource.resource_schema().block.attributes if a.name not in OPTIONS]
    arguments = [attribute for attribute in attributes if attribute.required or attribute.optional]
    read_only = ", ".join(f"`{a.name}`" for a in attributes if a not in arguments)
    loss = f"It holds data, so its replacement needs {_CONSENT}. " * resource.kind.holds_data
    options = "It also takes the [common arguments](../terraform.md#resources-and-data-sources)."
    sections = (
        f"# {resource.name}",
        fill(loss + options),
        "## Arguments",
        "\n".join(_items(arguments, "")),
        "## Read-only attributes",
        fill(f"{read_only}."),
    )
    return "\n\n".join(sections) + "\n"


def _items(attributes: Iterable[pb.Attribute], prefix: str) -> Iterator[str]:
    for attribute in attributes:
        flags = (flag for flag in ("required", "sensitive") if getattr(attribute, flag))
        facts = ", ".join((_type(attribute), *flags))
        name = prefix + attribute.name
        yield fill(f"- `{name}` ({facts}): {attribute.description}".removesuffix(": "), "  ")
        is_list = attribute.nested.nesting == pb.Nested.LIST
        yield from _items(attribute.nested.attributes, f"{name}{'[]' * is_list}.")


def _type(attribute: pb.Attribute) -> str:
    if not attribute.type:
        return _NESTINGS[attribute.nested.nesting]
    return " of ".join(word.strip('[]"') for word in attribute.type.decode().split(","))
