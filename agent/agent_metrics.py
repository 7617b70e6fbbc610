"""Collects the agent's own ``/metrics`` from memory, without a call to libvirt."""

from __future__ import annotations

from collections.abc import Iterator

from agent.app import Agent
from agent.telemetry.figures import AgentFigures, DomainFigures
from agent.telemetry.sample_buffer import SampleBuffer
from agent.telemetry.sampler import Sampler
from agent.telemetry.uploader import SampleUploader
from shared.text.units import MIB
from shared.version import VERSION


class AgentMetrics:
    def __init__(
        self, agent: Agent, sampler: Sampler, buffer: SampleBuffer, telemetry: SampleUploader
    ) -> None:
        self._agent = agent
        self._sampler = sampler
        self._buffer = buffer
        self._telemetry = telemetry

    def agent(self) -> AgentFigures:
        return AgentFigures(
            version=VERSION,
            session_connected=self._agent.session.connected,
            buffered_batches=len(self._buffer),
            dropped_samples=self._buffer.dropped,
            samples_taken=self._sampler.taken,
            sample_failures=self._sampler.failures,
            missed_rounds=self._sampler.missed_rounds,
            last_report_at=self._telemetry.last_acknowledged_at,
        )

    def domains(self) -> Iterator[DomainFigures]:
        samples = {sample.object: sample for sample in self._sampler.latest()}
        for known in self._agent.reconciler.known():
            yield DomainFigures(
                domain=known.desired.domain_name,
                power=known.power,
                vcpus=known.desired.spec.vcpus,
                memory_max_bytes=known.desired.spec.memory_mib * MIB,
                sample=samples.get(known.desired.vm_id),
            )

    def render(self) -> bytes:
        """Return everything in Prometheus' text format."""
        from agent.telemetry.prometheus import AgentExporter  # 2 MiB that not every node needs

        return AgentExporter(self.agent, self.domains).render()
