"""Runs the agent, which manages this node's VMs. Guests keep running when the agent stops."""

from __future__ import annotations

import asyncio
import logging
import os
import random
import uuid
from collections.abc import Callable
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from agent.agent_metrics import AgentMetrics
from agent.app import Agent, AgentPorts, GuestPorts
from agent.append_log import FileLog
from agent.config import AgentConfig, check_devices, check_identity, check_pools
from agent.drivers import Driver, open_driver
from agent.enrolment.identity_files import IdentityFiles
from agent.enrolment.renewal import CertificateRenewal
from agent.enrolment.request_spawn import request_in_a_process
from agent.guest.service_checks import check_service
from agent.hardware.reader import read_hardware
from agent.inventory import NodeFacts
from agent.kvm.state import store_and_reprobe
from agent.record_copies import CopyFiles
from agent.relay.files import BOOT_ID_FILE
from agent.relay.node import NodeRelays, relay_settings
from agent.relay.reach import reach
from agent.session.grpc import Dialler
from agent.storage.image_cache import FETCHES_AT_ONCE_MAX
from agent.storage.image_fetch import ImagePorts
from agent.storage.image_state import DownloadStateFiles
from agent.telemetry.figures import CONTENT_TYPE
from agent.telemetry.metrics_server import MetricsServer
from agent.telemetry.node_sampler import NodeSampler
from agent.telemetry.sample_buffer import SampleBuffer
from agent.telemetry.sampler import Sampler
from agent.telemetry.uploader import SampleUploader
from agent.watchdog_link import WatchdogSocket
from shared.runtime.clock import Clock, SystemClock
from shared.runtime.config import load_config
from shared.runtime.daemon import Command, CommandFunctions, Verb, VerbFunctions, run_daemon
from shared.runtime.executor import Offload, ThreadOffload
from shared.runtime.log import set_log_level, set_up_logging
from shared.runtime.reload import Reload
from shared.runtime.systemd import Systemd
from shared.runtime.tasks import run_until_asked_to_stop
from shared.text.addresses import host_and_port
from shared.text.machine_addresses import in_url, listening_at, reachable_at, without_port
from shared.transport.tls import TlsMaterial, load_material
from shared.version import VERSION

log = logging.getLogger(__name__)

DEFAULT_CONFIG = Path("/etc/novacron/agent.toml")
REBOOT_REQUIRED = Path("/run/reboot-required")
CHANGEABLE = {"log_level": lambda config: set_log_level(config.log_level)}


def _join() -> VerbFunctions[AgentConfig]:
    from agent.enrolment import join

    return join.add_arguments, join.join


def _doctor() -> VerbFunctions[AgentConfig]:
    from agent import doctor

    return doctor.add_arguments, doctor.diagnose


def _after_stop() -> VerbFunctions[AgentConfig]:
    from agent.libvirt import after_stop

    return after_stop.add_arguments, after_stop.release_guests


def _filter_bridges() -> CommandFunctions:
    from agent import bridge_firewall

    return bridge_firewall.add_arguments, bridge_firewall.filter_bridges


VERBS = (
    Verb(name="join", about="join this node to a cluster, with a join token", load=_join),
    Verb(
        name="doctor",
        about="diagnose problems with this node's agent",
        load=_doctor,
    ),
    Verb(
        name="after-stop",
        about="prepare guests to run without the agent; systemd runs it when the agent stops",
        load=_after_stop,
    ),
)
COMMANDS = (
    Command(
        name="filter-bridges",
        about="let security groups filter guests on bridges until the next boot; needs root",
        load=_filter_bridges,
    ),
)


def main() -> None:
    run_daemon("novacron-agent", __doc__, DEFAULT_CONFIG, _load, _run, VERBS, COMMANDS)


def _load(path: Path) -> AgentConfig:
    config = load_config(path, AgentConfig, os.environ)
    config = replace(config, address=without_port(config.address))
    check_identity(config)
    check_pools(config.hypervisor)
    check_devices(config.devices)
    return config


def _run(config: AgentConfig, load: Callable[[], AgentConfig]) -> None:
    set_up_logging(config.log_level, os.environ)
    asyncio.run(serve(config, load))


async def serve(config: AgentConfig, load: Callable[[], AgentConfig]) -> None:
    """Serve until a signal stops the process; guests stay as they are."""
    systemd = Systemd(os.environ)
    tls, rng = _material(config), random.SystemRandom()
    node, probe_asked = _node_facts(config), asyncio.Event()
    disk, sampling = ThreadOffload("fence"), ThreadOffload("sampling")
    hashing = ThreadOffload("images", threads=FETCHES_AT_ONCE_MAX)
    state, clock = FileLog(config.fence_file), SystemClock()
    relays = NodeRelays(relay_settings(config), os.environ)
    hypervisor = open_driver(config, node.boot_id, clock, rng)
    dialler = Dialler(tls, rng, partial(_diagnose, config))
    renewal = _renewal(config, node.boot_id, dialler, disk, clock, rng)
    buffer = SampleBuffer(config.telemetry.batch_period_s)
    ports = AgentPorts(
        hypervisor=hypervisor,
        relays=relays,
        log=state,
        offload=disk,
        images=ImagePorts(hypervisor.images, _image_notes(config), dialler.image, hashing, rng),
        disks=hypervisor.disks,
        restores=hypervisor.restores,
        exports=relays.exports,
        dial=dialler.session,
        rng=rng,
        guests=_guest_ports(hypervisor, dialler),
        reach=reach,
        watchdog=WatchdogSocket(),
        needs_reboot=REBOOT_REQUIRED.exists,
        direct_copies=hypervisor.direct_copies(relays),
        backups=hypervisor.backups,
        standbys=hypervisor.standbys,
        file_helpers=hypervisor.file_helpers,
        record_copies=CopyFiles(config.state_dir / "records"),
        read_hardware=lambda: sampling(lambda: read_hardware(Path("/"), node.boot_id, clock.now())),
        read_identity=hypervisor.identity,
    )
    agent = Agent(node, config.controlplane, ports)
    sampler = _sampler(config, agent, hypervisor, buffer, sampling)
    telemetry = _uploader(config, agent, dialler, buffer, rng)
    figures = AgentMetrics(agent, sampler, buffer, telemetry)
    metrics = MetricsServer(figures.render, CONTENT_TYPE)
    await metrics.start(*host_and_port(config.metrics.listen))
    relays.start(*_relay_listener(config))
    log.info("serving", extra={"node": node.name, "boot": node.boot_id})
    finding = store_and_reprobe(hypervisor, config.state_dir, node.boot_id, probe_asked)
    probing = asyncio.ensure_future(finding)
    try:
        await run_until_asked_to_stop(
            hypervisor.run(),
            agent.run(),
            sampler.run(),
            telemetry.run(),
            relays.run(),
            dialler.keep_open(config.controlplane),
            renewal.run(),
            _feed_watchdog(systemd, hypervisor),
            on_hangup=partial(_on_sighup, Reload(config, load, CHANGEABLE), renewal, probe_asked),
            before_stop=agent.stop_session,
        )
    finally:
        systemd.ending()
        probing.cancel()
        relays.stop()
        await metrics.close()
        await dialler.close()
        await hypervisor.close()
        state.close()
        disk.close()
        sampling.close()
        hashing.close()


def _guest_ports(hypervisor: Driver, dialler: Dialler) -> GuestPorts:
    return GuestPorts(hypervisor.consoles, hypervisor.guest_agents, dialler.console, check_service)


def _uploader(
    config: AgentConfig, agent: Agent, dialler: Dialler, buffer: SampleBuffer, rng: random.Random
) -> SampleUploader:
    hello, spans = agent.telemetry_hello, agent.reconciler.spans
    return SampleUploader(
        config.controlplane, dialler.telemetry, buffer, hello, SystemClock(), rng, spans
    )


def _sampler(
    config: AgentConfig,
    agent: Agent,
    hypervisor: Driver,
    buffer: SampleBuffer,
    sampling: Offload,
) -> Sampler:
    return Sampler(
        NodeSampler(lambda: agent.node_id or "", sampling, SystemClock()).sample,
        hypervisor.samples,
        buffer,
        sample_period_s=config.telemetry.sample_period_s,
        batch_period_s=config.telemetry.batch_period_s,
    )


def _on_sighup(
    reload: Reload[AgentConfig], renewal: CertificateRenewal, probe_asked: asyncio.Event
) -> None:
    """Reload the settings that may change at run time, renew the certificates, and probe KVM again
    where it did not work.
    """
    reload()
    renewal.renew_now()
    probe_asked.set()


def _renewal(
    config: AgentConfig,
    boot_id: str,
    dialler: Dialler,
    disk: Offload,
    clock: Clock,
    rng: random.Random,
) -> CertificateRenewal:
    return CertificateRenewal(
        IdentityFiles(config),
        config.controlplane,
        lambda address, renewal: dialler.renew(address, replace(renewal, boot_id=boot_id)),
        lambda key: request_in_a_process(config.node_name, key),
        lambda: dialler.use(_material(config)),
        disk,
        clock,
        rng,
    )


async def _diagnose(config: AgentConfig, address: str) -> str:
    """Return why a replica refuses connections of this agent; empty if it accepts them."""
    from agent.enrolment.tls_diagnosis import diagnose_connection

    return await asyncio.to_thread(diagnose_connection, address, config.tls)


def _material(config: AgentConfig) -> TlsMaterial:
    return load_material(config.tls.ca, config.tls.certificate, config.tls.key)


def _image_notes(config: AgentConfig) -> DownloadStateFiles:
    return DownloadStateFiles(config.state_dir / "images")


async def _feed_watchdog(systemd: Systemd, hypervisor: Driver) -> None:
    """Report readiness to systemd once libvirt answers, then feed systemd's watchdog.

    The agent is also ready without a control plane: it still takes care of its guests.
    """
    await hypervisor.wait_connected()
    systemd.serving("manages this node's VMs")
    await systemd.stay_alive()


def _relay_listener(config: AgentConfig) -> tuple[str, int]:
    listen = listening_at(config.relay.listen, config.address)
    return host_and_port(listening_at(listen, config.migration_address))


def _node_facts(config: AgentConfig) -> NodeFacts:
    port, migration = host_and_port(config.relay.listen)[1], config.migration_address
    return NodeFacts(
        name=config.node_name,
        address=config.address,
        relay_address=f"{in_url(config.address)}:{port}",
        migration_address=migration,
        migration_relay=migration and f"{in_url(migration)}:{port}",
        labels=config.labels,
        boot_id=BOOT_ID_FILE.read_text(encoding="ascii").strip(),
        incarnation=uuid.uuid4().hex,
        agent_version=VERSION,
        metrics_address=reachable_at(config.metrics.listen, config.address),
    )


if __name__ == "__main__":
    main()
