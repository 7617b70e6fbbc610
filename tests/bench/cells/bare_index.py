"""Fills the index's schema from recorded pages in memory: no network, no checks, one process.

Arguments: the folder of the recording, and the number of cells. It prints the seconds that it took.
"""

from __future__ import annotations

import json
import sqlite3
import sys
import time
from pathlib import Path

import msgspec

from controlplane.features.federation.index.rows import SCHEMA, compressed
from controlplane.features.federation.index.writer import PRAGMAS
from tests.bench.cells.replayed_cells import cell_id, page_of, recorded_pages


class _Page(msgspec.Struct, gc=False):
    items: list[msgspec.Raw]


class _Row(msgspec.Struct, gc=False):
    id: str
    tenant: str
    name: str
    phase: str
    node: str
    node_name: str
    labels: dict[str, str]


def fill(folder: Path, count: int) -> float:
    db = sqlite3.connect(folder / "bare.sqlite")
    db.executescript(PRAGMAS + SCHEMA)
    pages, rows = msgspec.json.Decoder(_Page), msgspec.json.Decoder(_Row)
    recorded, stored, took_s = recorded_pages(folder), 0, 0.0
    for cell in map(cell_id, range(count)):
        for body in [page_of(page, cell) for page in recorded]:
            began_s, columns = time.perf_counter(), []
            for raw in pages.decode(body).items:
                row = rows.decode(raw)
                labels = "".join([f"{key}={value}\n" for key, value in row.labels.items()])
                tags = f"\n:phase={row.phase}\n:node={row.node}\n:node={row.node_name}\n{labels}"
                columns.append((cell, row.id, row.tenant, row.name, tags, compressed(raw)))
            with db:
                db.executemany(
                    "INSERT INTO object VALUES(NULL, ?, 'vm', 1, ?, ?, ?, ?, ?)", columns
                )
                names = "INSERT INTO words(rowid, name) SELECT n, name FROM object WHERE n > ?"
                stored += db.execute(names, (stored,)).rowcount
            took_s += time.perf_counter() - began_s
    db.close()
    (folder / "bare.sqlite").unlink()
    return took_s


if __name__ == "__main__":
    print(json.dumps({"seconds": fill(Path(sys.argv[1]), int(sys.argv[2]))}))
