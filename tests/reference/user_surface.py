"""Lists what users of a release can rely on, one fact a line.

``python -m tests.reference.user_surface`` writes the list of this tree into ``tests/data/surface``.
A release's list stays there, and ``test_user_surface.py`` compares it with every later tree.
"""

from __future__ import annotations

import importlib
import inspect
import json
import logging
import pkgutil
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import yaml
from msgspec import Struct
from prometheus_client.parser import text_string_to_metric_families

import sdk
from controlplane.api.openapi import OBJECT_DEFAULT, build_document
from controlplane.cli.main import novacron
from controlplane.registry import ROUTES
from shared.errors import NovacronError
from shared.runtime.logger_names import EARLIER_LOGGERS
from shared.text.manual_pages import REDIRECTS
from shared.version import VERSION
from tests.reference import configuration, metrics, sdk_methods
from tests.source_tree import PACKAGES, ROOT

LISTS = ROOT / "tests" / "data" / "surface"
# Texts may be reworded, and limits may be raised.
_WORDS = frozenset({"description", "summary", "title", "example", "examples"})
_LIMITS = frozenset({"maximum", "maxLength", "maxItems", "minimum", "pattern", "format"})


def facts() -> list[str]:
    """Return all facts about this tree, sorted."""
    for package in PACKAGES:
        _import_all(package)
    found = {*_api(), *_commands(), *_configuration(), *_metrics(), *_names(), *_files()}
    return sorted({*found, *_sdk()})


def _import_all(package: str) -> None:
    for module in pkgutil.walk_packages([str(ROOT / package)], f"{package}."):
        # Borg and librbd's bindings are Debian's, and not there for this Python.
        is_debians = module.name.startswith("vault.engine") or module.name.endswith("ceph_worker")
        if not is_debians and not module.name.endswith("__main__"):
            importlib.import_module(module.name)


def _api() -> Iterator[str]:
    document = build_document("", ROUTES, closed_enums=True)
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            name = f"api {method.upper()} {path}"
            yield f"{name}: needs {operation.get('x-novacron-permission')}"
            for each in operation.get("parameters", ()):
                yield f"{name}: takes {each['in']} {each['name']} {_type(each['schema'])}"
            for status, answer in operation["responses"].items():
                yield f"{name}: answers {status} {_type(answer)}"
    for schema, content in document["components"]["schemas"].items():
        for field, kind in content.get("properties", {}).items():
            yield f"api schema {schema}.{field}: {_type(kind)}"
        if schema.endswith("Input"):
            yield f"api schema {schema} requires {sorted(content.get('required', ()))}"


def _type(schema: Any) -> str:
    """Return a schema without its texts and limits."""

    def plain(value: Any) -> Any:
        if isinstance(value, dict):
            kept = (key for key in value if key not in _WORDS | _LIMITS)
            return {"default" if key == OBJECT_DEFAULT else key: plain(value[key]) for key in kept}
        return [plain(each) for each in value] if isinstance(value, list) else value

    return json.dumps(plain(schema), sort_keys=True)


def _commands() -> Iterator[str]:
    waiting = [click.Context(novacron, info_name="novacron")]
    while waiting:
        context = waiting.pop()
        command = context.command
        yield f"command {context.command_path}"
        for each in command.params:
            words = " ".join((*each.opts, *each.secondary_opts))
            choices = getattr(each.type, "choices", ())
            yield f"command {context.command_path}: {each.param_type_name} {words}"
            yield from (f"command {context.command_path}: {words} {choice}" for choice in choices)
        if isinstance(command, click.Group):
            for name in command.list_commands(context):
                inner = command.get_command(context, name)
                assert inner is not None
                waiting.append(click.Context(inner, parent=context, info_name=name))


def _sdk() -> Iterator[str]:
    yield from (f"python {name}" for name in sdk.__all__)
    client = sdk.Client("https://localhost")
    for resource in sdk_methods.resources():
        for name, method in inspect.getmembers(getattr(client, resource), inspect.ismethod):
            if not name.startswith("_"):
                yield f"python client.{resource}.{name}"
                for parameter in inspect.signature(method).parameters:
                    yield f"python client.{resource}.{name}: takes {parameter}"
    for kind in _kinds(Struct):
        if kind.__module__.startswith(("sdk.inputs", "sdk.views.")):
            yield f"python {kind.__module__.removeprefix('sdk.')}.{kind.__name__}"


def _configuration() -> Iterator[str]:
    for path, kind in configuration.FILES:
        yield from (f"configuration {path} {key}" for key in _keys("", kind))


def _keys(section: str, kind: type[Struct]) -> Iterator[str]:
    for entry in configuration.fields(kind):
        name = f"{section}{entry.encode_name}"
        inner = configuration._section(entry)
        yield from [name] if inner is None else _keys(f"{name}.", inner)


def _metrics() -> Iterator[str]:
    for text in (metrics.replica_text(), metrics.agent_text()):
        for family in text_string_to_metric_families(text):
            for sample in family.samples:
                yield f"metric {sample.name} {sorted(set(sample.labels) - {'le'})}"


def _names() -> Iterator[str]:
    for kind in _kinds(NovacronError):
        yield f"problem code {kind.code}"
    for kind in _kinds(Struct):
        if isinstance(tag := kind.__struct_config__.tag, str):
            yield f"tag {tag}"
    for name, logger in logging.root.manager.loggerDict.items():
        if isinstance(logger, logging.Logger) and name.partition(".")[0] in PACKAGES:
            yield from (f"logger {each}" for each in (name, *EARLIER_LOGGERS.get(name, ())))


def _kinds(base: type[Any]) -> Iterator[type[Any]]:
    for kind in base.__subclasses__():
        if kind.__module__.partition(".")[0] in PACKAGES:
            yield kind
        yield from _kinds(kind)


def _files() -> Iterator[str]:
    for unit in (ROOT / "systemd").glob("*.service"):
        yield f"unit {unit.name}"
    collection = ROOT / "ansible"
    for playbook in (collection / "playbooks").glob("*.yml"):
        yield f"playbook {playbook.stem}"
    for plugin in (collection / "plugins").rglob("*.py"):
        yield f"plugin {plugin.relative_to(collection / 'plugins')}"
    for defaults in collection.glob("roles/*/defaults/main.yml"):
        for variable in yaml.safe_load(defaults.read_text()):
            yield f"variable {variable}"
    for page in (ROOT / "docs").rglob("*.md"):
        yield f"page {page.relative_to(ROOT)}"
    yield from (f"page docs/{name}.md" for name in REDIRECTS)
    documents = "\n".join(path.read_text() for path in (ROOT / "controlplane").rglob("*.py"))
    yield from (f"event {kind}" for kind in re.findall(r"\.event\(\s*\"([a-z_.]+)\"", documents))


def list_of(release: str) -> Path:
    return LISTS / f"{release}.txt"


if __name__ == "__main__":
    LISTS.mkdir(exist_ok=True)
    list_of(VERSION).write_text("\n".join(facts()) + "\n")
