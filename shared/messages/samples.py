"""Defines the measurements that agents send."""

from __future__ import annotations

from msgspec import Struct


class Sample(Struct, frozen=True, kw_only=True, array_like=True):
    """One set of measurements of a node (``object`` is its id) or of a VM, at one moment.

    Counters (``*_total``, cumulative) have the source's values; the reader computes rates. Pressure
    figures are percent of time over ten seconds (Linux PSI "some").
    """

    object: str
    at: float
    cpu_s_total: float = 0.0
    memory_bytes: float = 0.0
    memory_available_bytes: float = 0.0
    disk_read_bytes_total: float = 0.0
    disk_write_bytes_total: float = 0.0
    disk_read_requests_total: float = 0.0
    disk_write_requests_total: float = 0.0
    network_receive_bytes_total: float = 0.0
    network_transmit_bytes_total: float = 0.0
    cpu_pressure_percent: float = 0.0
    memory_pressure_percent: float = 0.0
    io_pressure_percent: float = 0.0
