"""Validates and executes a query, within limits on its length, its depth and its result."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

import graphql as gql
from graphql.execution import Executor

from controlplane.cli.core.errors import CliError, WrongUsage
from controlplane.cli.reports.lists import Lists, Row

# Enough to select every field of every list.
TOKENS_MAX = 10_000
DEPTH_MAX = 10
# Ten fields of each row that a query may read.
VALUES_MAX = 1_000_000
_SCHEMA_HINT = "novacron graphql --schema, which shows all fields and arguments"


def parse_query(text: str) -> gql.DocumentNode:
    """Return the syntax tree of a query. Raises WrongUsage."""
    try:
        return gql.parse(text, max_tokens=TOKENS_MAX, allow_empty_selection_sets=False)
    except gql.GraphQLError as error:
        raise _invalid([error], "novacron graphql --help, which has examples") from error


def variables_of(
    document: gql.DocumentNode, values: dict[str, Any], texts: dict[str, str]
) -> dict[str, Any]:
    """Add ``texts`` to ``values``: as they are for a String, and otherwise as JSON if they are."""
    types = {
        variable.variable.name.value: gql.print_ast(variable.type).rstrip("!")
        for operation in _operations(document)
        for variable in operation.variable_definitions or ()
    }
    values = values | texts
    if unknown := ", ".join(f"${name}" for name in values if name not in types):
        raise WrongUsage(f"the query does not declare {unknown}", "query ($name: String) { ... }")
    for name, text in texts.items():
        if types[name] != "String" and (text.startswith("[") or "String" not in types[name]):
            with suppress(ValueError, RecursionError):
                values[name] = json.loads(text)
    return values


def run_query(
    schema: gql.GraphQLSchema, document: gql.DocumentNode, variables: dict[str, Any], lists: Lists
) -> dict[str, Any]:
    """Return the GraphQL response. Raises CliError if the query is refused or has no result."""
    if errors := [*_refusals(document), *gql.validate(schema, document)]:
        raise _invalid(errors, _SCHEMA_HINT)
    executor = _CountingExecutor.build(schema, document, None, lists, variables)
    if isinstance(executor, list):
        raise _invalid(executor, "set each variable with --variable NAME=VALUE")
    assert isinstance(executor, _CountingExecutor)
    executor.completed = {}
    result = executor.execute_operation()
    assert isinstance(result, gql.ExecutionResult), "no resolver is asynchronous"
    if lists.fatal is not None:
        raise lists.fatal
    if executor.value_count > VALUES_MAX:
        raise CliError(
            f"the result has more than {VALUES_MAX:,} values",
            "select fewer fields, filter the lists, or remove joins that lead back to a list",
        )
    # A list that cannot be read is reported once for each place in the query, not for each row.
    first = {(error.message, str(error.locations)): error for error in (result.errors or [])[::-1]}
    reported = [error.formatted for error in reversed(first.values())]
    return {"data": result.data, **({"errors": reported} if reported else {})}


class _CountingExecutor(Executor[Any]):
    """Counts the result's values, and completes each row only once for each selection.

    Cyclic joins repeat the same rows, so their result is counted without being built.
    """

    value_count = 0
    # By row and selection: the row, whose id must not be reused; its result; the result's values.
    completed: dict[tuple[int, ...], tuple[Row, Any, int]]

    def complete_value(
        self, kind: Any, selection: Any, info: Any, path: Any, value: Any, *rest: Any
    ) -> Any:
        self.value_count += 1
        if self.value_count > VALUES_MAX:
            return None
        if not isinstance(value, Row):
            return super().complete_value(kind, selection, info, path, value, *rest)
        key, before = (id(value.fields), *(id(field.node) for field in selection)), self.value_count
        if key not in self.completed:
            result = super().complete_value(kind, selection, info, path, value, *rest)
            self.completed[key] = (value, result, self.value_count - before)
        _, result, count = self.completed[key]
        self.value_count = before + count
        return result


def _operations(document: gql.DocumentNode) -> list[gql.OperationDefinitionNode]:
    return [node for node in document.definitions if isinstance(node, gql.OperationDefinitionNode)]


def _refusals(document: gql.DocumentNode) -> Iterator[gql.GraphQLError]:
    """Yield the errors of a document that GraphQL itself allows."""
    for number, operation in enumerate(_operations(document)):
        if number:
            yield gql.GraphQLError("Only one operation can run: remove the others.", operation)
        if operation.operation is not gql.OperationType.QUERY:
            message = "Only queries can run: make changes with other commands, or `novacron api`."
            yield gql.GraphQLError(message, operation)
        for field in _too_deep(document, operation):
            message = f"The query is more than {DEPTH_MAX} levels deep: remove a join."
            yield gql.GraphQLError(message, field)


def _too_deep(
    document: gql.DocumentNode, operation: gql.OperationDefinitionNode
) -> Iterator[gql.FieldNode]:
    """Yield the first fields below the limit. GraphQL has its own limit for introspection."""
    fragments = {
        node.name.value: node
        for node in document.definitions
        if isinstance(node, gql.FragmentDefinitionNode)
    }
    pending: list[tuple[Any, int]] = [(operation, 0)]
    seen = set()
    while pending:
        node, depth = pending.pop()
        if isinstance(node, gql.FragmentSpreadNode):
            node = fragments.get(node.name.value)
        if node is None or (id(node), depth) in seen:
            continue
        seen.add((id(node), depth))
        if isinstance(node, gql.FieldNode):
            depth += 1
            if depth > DEPTH_MAX:
                yield node
            if depth > DEPTH_MAX or node.name.value in ("__schema", "__type"):
                continue
        if node.selection_set:
            pending += [(inner, depth) for inner in node.selection_set.selections]


def _invalid(errors: Iterable[gql.GraphQLError], hint: str) -> WrongUsage:
    lines = ["the query is not valid"]
    for error in sorted(errors, key=lambda error: tuple(error.positions or ())):
        places = [f"line {at.line}, column {at.column}: " for at in error.locations or ()]
        lines.append(f"  {''.join(places[:1])}{error.message}")
    return WrongUsage("\n".join(lines), hint)
