"""Tests logs: each entry is one line of JSON or one journal entry, for any message."""

from __future__ import annotations

import asyncio
import gc
import json
import logging
import os
import re
import select
import sys
import zipfile
from pathlib import Path
from typing import Any

from shared.runtime.log import (
    JournalHandler,
    JsonFormatter,
    LineHandler,
    add_context,
    journal_entry,
    log_line,
    set_up_logging,
)
from shared.runtime.logger_names import EARLIER_LOGGERS
from shared.runtime.tracing import bound
from tests.previous_release import ARCHIVE, VERSION
from tests.source_tree import PACKAGES, files, module_name, text


def formatted(message: str, *args: object, **fields: Any) -> dict[str, Any]:
    record = logging.LogRecord("a.logger", logging.WARNING, "file", 1, message, args, None)
    record.__dict__.update(fields)
    line = JsonFormatter().format(record)
    assert "\n" not in line
    decoded: dict[str, Any] = json.loads(line)
    return decoded


def test_a_record_is_one_line_with_what_was_handed_over() -> None:
    line = formatted("%s is\n\x1b[31mred", "it", vm="vm-1", where=object)

    assert line["message"] == "it is\n\x1b[31mred"
    assert (line["level"], line["logger"], line["vm"]) == ("warning", "a.logger", "vm-1")
    assert line["at"].endswith("+00:00")
    assert "class 'object'" in line["where"]


def test_the_chain_of_causes_is_told() -> None:
    try:
        try:
            raise KeyError("cause")
        except KeyError as cause:
            raise ValueError("effect") from cause
    except ValueError:
        line = formatted("it broke", exc_info=sys.exc_info())

    assert "KeyError: 'cause'" in line["exception"]
    assert "ValueError: effect" in line["exception"]


def test_there_is_one_handler_however_often_it_is_set_up() -> None:
    for level in ("info", "debug"):
        set_up_logging(level, {})

    root = logging.getLogger()
    assert root.level == logging.DEBUG
    assert len(root.handlers) == 1
    assert isinstance(root.handlers[0].formatter, JsonFormatter)


async def test_write_to_an_ended_child_logs_no_traceback_but_other_lost_errors_do(capsys):
    set_up_logging("info", {})
    child = await asyncio.create_subprocess_exec("cat", stdin=asyncio.subprocess.PIPE)
    child.kill()
    select.select([child.stdin.get_extra_info("pipe")], [], [], 10)  # until the pipe is broken
    child.stdin.write(b"beat")
    await child.wait()
    del child
    asyncio.Future().set_exception(ValueError("lost"))
    await asyncio.sleep(0.05)  # the child watcher's thread ends
    gc.collect()

    logged = capsys.readouterr().err
    assert "ValueError: lost" in logged
    assert "BrokenPipeError" not in logged


def test_in_the_journal_a_record_has_fields_of_its_own() -> None:
    record = logging.LogRecord("agent.fence", logging.WARNING, "file", 1, "%s is", ("it",), None)
    record.__dict__.update(vm="vm-1", generation=7, where=Path("/x"), nodes=["n1"])

    entry = journal_entry(record)

    assert (entry["MESSAGE"], entry["PRIORITY"]) == ("it is", "4")
    assert (entry["NOVACRON_LOGGER"], entry["NOVACRON_VM"]) == ("agent.fence", "vm-1")
    assert (entry["NOVACRON_GENERATION"], entry["NOVACRON_WHERE"]) == ("7", "/x")
    assert entry["NOVACRON_NODES"] == '["n1"]'


def test_the_journal_finds_a_renamed_logger_by_both_names() -> None:
    record = logging.LogRecord("agent.migration.job", logging.INFO, "file", 1, "moved", (), None)

    assert journal_entry(record)["NOVACRON_LOGGER"] == ("agent.migration.job", "agent.journey")


def test_every_logger_of_the_previous_release_keeps_its_name() -> None:
    logs = "logging.getLogger(__name__)"
    loggers = {module_name(file) for file in files(*PACKAGES) if logs in text(file)}
    # A module that has moved spells its released name.
    loggers.update(*(re.findall(r'getLogger\("(.+)"\)', text(file)) for file in files(*PACKAGES)))
    known = loggers.union(*(EARLIER_LOGGERS.get(name, ()) for name in loggers))
    with zipfile.ZipFile(ARCHIVE) as archive:
        previous = {
            module_name(name.removeprefix(f"novacron-{VERSION}/"))
            for name in archive.namelist()
            if name.endswith(".py") and logs in archive.read(name).decode()
        }

    assert previous
    assert previous - known == set()
    assert EARLIER_LOGGERS.keys() - loggers == set()


def test_in_the_journal_the_chain_of_causes_is_part_of_the_message() -> None:
    try:
        raise KeyError("cause")
    except KeyError:
        record = logging.LogRecord("a", logging.ERROR, "file", 1, "it broke", (), sys.exc_info())

    entry = journal_entry(record)

    assert entry["PRIORITY"] == "3"
    assert entry["MESSAGE"].startswith("it broke\nTraceback")
    assert "KeyError: 'cause'" in entry["MESSAGE"]


def logger_with(handler: logging.Handler) -> logging.Logger:
    logger = logging.Logger("access", logging.INFO)
    logger.propagate = False
    logger.addHandler(handler)
    handler.addFilter(add_context)
    return logger


def test_a_formatted_line_has_the_journal_fields_of_a_record() -> None:
    handler, entries = JournalHandler(), []
    handler.send = entries.append
    with bound(trace="t-1", request_id="req-1"):
        log_line(logger_with(handler), b'{"path":"/100%s"}')
        logger_with(handler).info('{"path":"/100%s"}')

    assert entries[0] == entries[1]
    assert entries[0]["NOVACRON_REQUEST_ID"] == "req-1"


def test_a_formatted_line_is_written_whole_and_a_failure_is_only_reported(tmp_path, capsys) -> None:
    with (tmp_path / "log").open("wb") as file, open("/dev/full", "wb") as full:  # noqa: PTH123
        for each in (file, full):
            log_line(logger_with(LineHandler(each.fileno())), "{é}".encode())

    assert (tmp_path / "log").read_text() == "{é}\n"
    assert "No space left" in capsys.readouterr().err


def test_only_what_leads_to_the_journal_is_taken_for_it() -> None:
    stderr = os.fstat(2)
    journal = f"{stderr.st_dev}:{stderr.st_ino}"

    for environ, kind in (
        ({"JOURNAL_STREAM": journal}, JournalHandler),
        ({"JOURNAL_STREAM": "8:1"}, logging.StreamHandler),
        ({}, logging.StreamHandler),
    ):
        set_up_logging("info", environ)
        assert type(logging.getLogger().handlers[0]) is kind
        assert type(logging.getLogger("access").handlers[0]) is (
            kind if kind is JournalHandler else LineHandler
        )
