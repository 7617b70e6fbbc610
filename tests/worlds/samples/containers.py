"""The samples of a container VM's parts."""

from __future__ import annotations

from shared.parts import containers

CONTAINER = containers.ContainerSpec(
    entrypoint=("/bin/shop",),
    args=("serve",),
    env={"TOKEN": containers.HIDDEN},
    user="app:app",
    workdir="/srv",
    stop_signal="SIGQUIT",
    mounts=(containers.Mount(disk="data", path="/data"),),
)
CONTAINER_IMAGE = containers.ContainerImage(
    id="sha256:ab", command=("/bin/shop",), user="app", volumes=("/data",), ports=("80/tcp",)
)
NEXT_IMAGE = containers.NextImage(id="image-2", name="web-2", container=CONTAINER, seed="seed-2")
PROGRAM = containers.ProgramStatus(
    generation=3, started=True, end="exit status 7", exit_status=7, last_lines=("no config",)
)
