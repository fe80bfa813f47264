"""Runs the services of deploy/compose as Docker Compose would. All of them share one network here."""

import shutil
from functools import partial
from pathlib import Path
from typing import Any

import yaml
from engine import DEPLOY, Container, Engine, Host, Spec, until

FILE = DEPLOY / "compose/compose.yaml"


class Compose:
    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.services: dict[str, Any] = yaml.safe_load(FILE.read_text())["services"]
        self.volumes: dict[str, Path] = {}
        self.started: dict[str, tuple[Spec, Host, Container]] = {}
        self.database: Host | None = None

    def up(self, *names: str) -> None:
        """`docker compose up --detach NAMES`: starts services after their dependencies."""
        for name in names or self.services:
            service = self.services[name]
            dependencies = service.get("depends_on", {})
            if name in self.started:
                continue
            if dependencies:
                self.up(*dependencies)
            for other, dependency in dependencies.items():
                if dependency["condition"] == "service_completed_successfully":
                    self.started[other][2].output()
                elif other != "postgres":
                    until(f"{other} is healthy", partial(self.is_healthy, other))
            if name != "postgres":
                self._start(name, service)
            elif self.database is None:
                self._start_postgres(service)

    def down(self) -> None:
        """`docker compose down`, except that PostgreSQL keeps running."""
        for name in reversed(list(self.started)):
            self.remove(name)

    def remove(self, name: str) -> None:
        _, host, container = self.started.pop(name)
        if "restart" in self.services[name]:
            container.stop()
        if self.engine.names.pop(name, None):
            self.engine.disconnect(host)

    def is_healthy(self, name: str) -> bool:
        self.started[name][2].assert_running()
        kind, *command = self.services[name]["healthcheck"]["test"]
        assert kind == "CMD"
        return self.execute(name, *command).wait() == 0

    def execute(self, name: str, *command: str) -> Container:
        spec, host, _ = self.started[name]
        return self.engine.start(spec, host, list(command))

    def _start_postgres(self, service: dict[str, Any]) -> None:
        env = service["environment"]
        file = Path(env["POSTGRES_PASSWORD_FILE"])
        [volume] = [it.split(":")[0] for it in service["volumes"] if it.split(":")[1] == str(file.parent)]
        password = (self.volumes[volume] / file.name).read_text().strip()
        assert len(password) >= 32
        self.database = self.engine.start_postgres("postgres", env["POSTGRES_USER"], password)

    def _start(self, name: str, service: dict[str, Any]) -> None:
        image = self.engine.images[service["image"]]
        mounts = [(str(self.engine.directory("tmpfs", mode=0o1777)), it, False) for it in service.get("tmpfs", [])]
        for entry in service["volumes"]:
            volume, target, *options = entry.split(":")
            if volume not in self.volumes:
                # A new volume takes the owner and mode of the image's directory.
                template = image.root / target.lstrip("/")
                template.mkdir(parents=True, exist_ok=True)
                about = template.stat()
                self.volumes[volume] = self.engine.directory(volume, about.st_uid, about.st_gid, about.st_mode & 0o7777)
            mounts.append((str(self.volumes[volume]), target, "ro" in options))
        uid, gid = map(int, service.get("user", image.config["User"]).split(":"))
        words = [*service.get("entrypoint", image.config["Entrypoint"]), *service["command"]]
        assert not any("$" in word.replace("$$", "") for word in words), "variables are not supported here"
        limit = service.get("mem_limit")
        spec = Spec(
            name=name,
            image=image,
            command=[word.replace("$$", "$") for word in words],
            env=service.get("environment", {}),
            uid=uid,
            gid=gid,
            groups=[],
            read_only=service["read_only"],
            mounts=mounts,
            memory_limit=int(limit[:-1]) << {"m": 20, "g": 30}[limit[-1]] if limit else None,
        )
        connected = service.get("network_mode") != "none"
        host = self.engine.host(connected)
        if connected:
            self.engine.names[name] = host.address
        self.started[name] = (spec, host, self.engine.start(spec, host))

    def remove_volume(self, name: str) -> None:
        shutil.rmtree(self.volumes.pop(name))
