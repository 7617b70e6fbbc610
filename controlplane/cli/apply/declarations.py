"""Reads the objects that the files of a directory declare, and finds all their errors."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from msgspec import Struct

from controlplane.cli.apply.documents import PARSERS, BadSyntax, Plain
from controlplane.cli.core.errors import CliError, WrongUsage
from sdk.objects import KINDS, Fields, Kind, Shape
from sdk.objects.containers import SECRET
from sdk.objects.conversion import from_text
from sdk.objects.kind import REFERENCE
from sdk.objects.shapes import FieldPath, without
from sdk.objects.validation import field_errors, nearest
from shared.errors import TextUnreadable
from shared.text.documents import lookalike
from shared.text.text_files import read_text, reason_of
from shared.text.units import MIB

# A person can still review such a plan; split more by directory.
OBJECTS_MAX = 2000
# 2,000 VMs with 4 kB of cloud-init data each.
FILE_BYTES_MAX = 8 * MIB
# More would scroll the first ones away.
ERRORS_SHOWN_MAX = 200
_NULLS = frozenset({"", "~", "null", "Null", "NULL"})
_NO_LIST = object()
_ANY = Shape(type="any")
_SOURCES = "write {from: env NAME} or {from: file PATH}"


class FileError(Struct, frozen=True, order=True):
    file: str
    line: int
    message: str

    def __str__(self) -> str:
        return f"{self.file}:{self.line}: {self.message}" if self.line else self.message


class InvalidFiles(WrongUsage):
    def __init__(self, errors: list[FileError]) -> None:
        self.errors = sorted(set(errors))
        count = len(self.errors)
        super().__init__(f"{count} error{'s' * (count > 1)} in the files; nothing was changed")

    def lines(self) -> list[str]:
        return [*map(str, self.errors[:ERRORS_SHOWN_MAX]), *super().lines()]


class Declaration(Struct, kw_only=True, eq=False):
    """One object of a file. ``tenant`` is None for the command's own.

    ``secrets`` has the values that came from the environment or a file. ``unset`` has the variables
    that are not set; their fields are left out, which only matters if the object is to be created.
    """

    kind: Kind
    tenant: str | None
    fields: Fields
    file: str
    line_of: Callable[[FieldPath], int]
    secrets: dict[FieldPath, str]
    unset: dict[FieldPath, str]

    @property
    def name(self) -> str:
        name = self.fields.get(self.kind.identity)
        return name if isinstance(name, str) else ""

    @property
    def title(self) -> str:
        return f"{self.kind.name} {f'{self.tenant}/' if self.tenant else ''}{self.name}".rstrip()

    def error(self, path: FieldPath, message: str) -> FileError:
        text = ": ".join(filter(None, (dotted(path), message)))
        return FileError(self.file, self.line_of(path), f"{self.title}: {self.masked(text)}")

    def masked(self, text: str) -> str:
        """Return a message without secrets: one from the API may quote a value."""
        for secret in filter(None, self.secrets.values()):
            text = text.replace(secret, "(secret)")
        return text


def dotted(path: FieldPath) -> str:
    """Return a path as people write it, such as ``spec.disks[0].pool``."""
    return "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path)[1:]


def read_declarations(source: Path, environ: Mapping[str, str]) -> list[Declaration]:
    """Return the valid objects of a file, or of all files below a directory. Raises WrongUsage."""
    reader = _Reader(source if source.is_dir() else source.parent, environ)
    files = list(_files_below(source, reader.errors)) if source.is_dir() else [source]
    found = {file: list(reader.declarations(file)) for file in files}
    # A file of cloud-init data is YAML too.
    included = {str(file) for file in files if file.resolve() in reader.included}
    declarations = [item for file in files if str(file) not in included for item in found[file]]
    if errors := [error for error in reader.errors if error.file not in included]:
        raise InvalidFiles([*errors, *duplicate_errors(declarations, lambda item: item.tenant)])
    if not declarations:
        raise WrongUsage(f"{source} declares no objects", "files must end in .yaml, .json or .toml")
    return declarations


def duplicate_errors(
    declarations: list[Declaration], tenant_of: Callable[[Declaration], str | None]
) -> Iterator[FileError]:
    first: dict[tuple[object, ...], Declaration] = {}
    for item in declarations:
        key = (item.kind.name, tenant_of(item), item.name)
        if item.name and (other := first.setdefault(key, item)) is not item:
            yield item.error((), f"is also declared in {other.file}:{other.line_of(())}")


def _files_below(directory: Path, errors: list[FileError]) -> Iterator[Path]:
    def note(error: OSError) -> None:
        errors.append(FileError(error.filename, 0, f"{error.filename}: {reason_of(error)}"))

    for parent, folders, names in os.walk(directory, onerror=note):
        folders[:] = sorted(name for name in folders if not name.startswith("."))
        for link in (Path(parent, name) for name in folders if Path(parent, name).is_symlink()):
            message = f"{link}: is a link to a directory, which is not followed: apply its target"
            errors.append(FileError(str(link), 0, message))
        for name in sorted(names):
            if not name.startswith(".") and Path(name).suffix.lower() in PARSERS:
                yield Path(parent, name)


class _Reader:
    def __init__(self, directory: Path, environ: Mapping[str, str]) -> None:
        self._directory = directory
        self._environ = environ
        self._count = 0
        self.errors: list[FileError] = []
        self.included: dict[Path, str] = {}

    def declarations(self, file: Path) -> Iterator[Declaration]:
        try:
            text = read_text(file, FILE_BYTES_MAX)
            document = PARSERS.get(file.suffix.lower(), PARSERS[".yaml"])(text)
        except TextUnreadable as error:
            self.errors.append(FileError(str(file), 0, str(error)))
            return
        except BadSyntax as error:
            self.errors.append(FileError(str(file), error.line, str(error)))
            return
        for index, value in enumerate(document.values):
            for path, word, fields in _objects_in(value, (index,)):

                def line_of(inner: FieldPath, path: FieldPath = path) -> int:
                    return document.line_of((*path, *inner))

                if problem := _kind_error(word, fields):
                    self.errors.append(FileError(str(file), line_of(("kind",)), problem))
                else:
                    yield self._declaration(KINDS[word], fields, str(file), line_of)

    def _declaration(
        self, kind: Kind, given: Fields, file: str, line_of: Callable[[FieldPath], int]
    ) -> Declaration:
        self._count += 1
        if self._count > OBJECTS_MAX:
            message = f"{self._directory} declares more than {OBJECTS_MAX:,} objects"
            raise WrongUsage(message, "apply its subdirectories one by one")
        item = Declaration(
            kind=kind, tenant=None, fields={}, file=file, line_of=line_of, secrets={}, unset={}
        )
        problems: list[tuple[FieldPath, str]] = []
        own = without(given, "kind", *(["tenant"] if kind.has_tenant else []))
        item.fields = self._typed(own, kind.shape, (), item, problems)
        unresolved = {*item.unset, *(path for path, _ in problems)}
        errors = [error for error in kind.validate(item.fields) if error.path not in unresolved]
        if kind.has_tenant and "tenant" in given:
            tenant = _scalar(given["tenant"], REFERENCE)
            errors += field_errors(tenant, REFERENCE, ("tenant",))
            item.tenant = tenant if isinstance(tenant, str) else None
        problems += [(error.path, error.message) for error in errors]
        identity = (kind.identity,)
        if identity in unresolved or identity in item.secrets:
            problems.append((identity, "must be written in the file"))
        elif not item.name and all(path != identity for path, _ in problems):
            problems.append((identity, "is required, to find the object again"))
        self.errors += [item.error(path, message) for path, message in problems]
        # A field that lacks a part can be neither compared nor sent.
        lacking = (str(path[0]) for path in item.unset if not kind.is_nested_secret(path))
        item.fields = without(item.fields, *lacking)
        return item

    def _typed(
        self,
        value: Any,
        shape: Shape,
        path: FieldPath,
        item: Declaration,
        problems: list[tuple[FieldPath, str]],
    ) -> Any:
        """Return a value with the types of its fields, and with the secrets that it names."""
        if shape is _ANY:  # an unknown field, or one of another type
            return value
        if isinstance(value, list):
            inner = shape.item or _ANY
            return [
                self._typed(v, inner, (*path, at), item, problems) for at, v in enumerate(value)
            ]
        if not isinstance(value, dict):
            return _scalar(value, shape)
        if shape.type == "string" and value.keys() == {"from"}:
            try:
                return self._secret(str(value["from"]), path, item)
            except CliError as error:
                problems.append((path, str(error)))
                return None
        return {
            key: self._typed(
                v, shape.item or shape.fields.get(key, _ANY), (*path, key), item, problems
            )
            for key, v in value.items()
        }

    def _secret(self, source: str, path: FieldPath, item: Declaration) -> str | None:
        word, _, name = source.strip().partition(" ")
        name = name.strip()
        if word not in ("env", "file") or not name:
            raise CliError(f"has an unknown source: {_SOURCES}")
        if word == "env" and not self._environ.get(name):
            item.unset[path] = name
            return SECRET if item.kind.is_nested_secret(path) else None
        text = self._environ[name] if word == "env" else self._include(Path(item.file), name)
        # Editors end a file of one line with a line feed.
        item.secrets[path] = text if "\n" in text.rstrip("\n") else text.rstrip("\n")
        return item.secrets[path]

    def _include(self, declaring: Path, name: str) -> str:
        try:
            file = (declaring.parent / name).resolve()
            if not file.is_relative_to(self._directory.resolve()):
                raise CliError(f"names a file outside {self._directory}: use {{from: env NAME}}")
            if file not in self.included:
                self.included[file] = read_text(declaring.parent / name)
        except (TextUnreadable, OSError, ValueError, RuntimeError) as error:
            raise CliError(f"names a file that is unusable: {error}") from error
        return self.included[file]


def _objects_in(value: Any, path: FieldPath) -> Iterator[tuple[FieldPath, Any, Any]]:
    """Yield the path, kind and fields of one object, a list of them, or lists by kind."""
    if isinstance(value, list):
        for index, fields in enumerate(value):
            yield (*path, index), fields.get("kind") if isinstance(fields, dict) else None, fields
    elif not isinstance(value, dict):
        if not (isinstance(value, Plain) and value in _NULLS):  # an empty document
            yield path, None, value
    else:
        yield from _objects_in_mapping(value, path)


def _objects_in_mapping(value: Fields, path: FieldPath) -> Iterator[tuple[FieldPath, Any, Any]]:
    # As in Compose files, such keys hold the anchors that objects share.
    entries = {key: item for key, item in value.items() if not key.startswith("x-")}
    has_lists = any(key in KINDS and isinstance(item, list) for key, item in entries.items())
    is_by_kind = has_lists or all(isinstance(item, list) for item in entries.values())
    if "kind" in entries or not is_by_kind:
        yield path, entries.get("kind"), entries
        return
    for word, group in entries.items():
        if isinstance(group, list):
            yield from (((*path, word, at), word, fields) for at, fields in enumerate(group))
        else:
            yield (*path, word), word, _NO_LIST


def _kind_error(word: Any, fields: Any) -> str:
    if fields is _NO_LIST:
        return f"the key {word[:40]!r} has no list of objects; keys that begin with x- are skipped"
    if not isinstance(fields, dict):
        return "is not an object: write its kind, its name and its fields as a mapping"
    if not isinstance(word, str):
        return f"has no kind: add one, such as kind: vm, or [[vm]] in TOML{_lookalike(fields)}"
    if word not in KINDS:
        return f"the kind {word[:40]!r} is unknown; {nearest(word, KINDS)}"
    return "" if fields.get("kind", word) == word else f"has another kind than its list, {word}"


def _lookalike(fields: Fields) -> str:
    return lookalike(" ".join(fields)).replace("line 1", "a key")


def _scalar(value: Any, shape: Shape) -> Any:
    if not isinstance(value, Plain):
        return value
    return None if value in _NULLS else from_text(value, shape)
