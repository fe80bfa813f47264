"""Stands in for a container engine: images, a network with DNS, containers and PostgreSQL."""

import dataclasses
import itertools
import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
SUBNET = "10.77.0"
GATEWAY = f"{SUBNET}.1"
# No step takes this long, even on a loaded machine.
PATIENCE = 120.0


def run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout


def until(what: str, check: Callable[[], T | None]) -> T:
    """Polls until `check` returns a true value."""
    deadline = time.monotonic() + PATIENCE
    while not (result := check()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)
    return result


@dataclasses.dataclass
class Image:
    root: Path
    # The `config` object of the OCI image configuration.
    config: dict[str, Any]
    mounts: list[tuple[str, str, bool]] = dataclasses.field(default_factory=list)

    @property
    def env(self) -> dict[str, str]:
        return dict(entry.split("=", 1) for entry in self.config["Env"])


@dataclasses.dataclass
class Host:
    """A network namespace."""

    name: str
    address: str


@dataclasses.dataclass
class Spec:
    """What a manifest says about one container."""

    name: str
    image: Image
    command: list[str]
    env: dict[str, str]
    uid: int
    gid: int
    groups: list[int]
    read_only: bool
    # (source, target, read-only)
    mounts: list[tuple[str, str, bool]]
    memory_limit: int | None
    # The lines of resolv.conf after `nameserver`.
    resolver: str = ""


class Container:
    def __init__(self, description: dict[str, Any], output: Path) -> None:
        self.stdout, self.stderr = output.with_suffix(".out"), output.with_suffix(".log")
        reader, writer = os.pipe()
        enter = [sys.executable, "-BIS", str(Path(__file__).with_name("enter.py"))]
        with self.stdout.open("w") as out, self.stderr.open("w") as err:
            self.process = subprocess.Popen(
                [*enter, json.dumps(description), str(writer)],
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=err,
                pass_fds=[writer],
            )
        os.close(writer)
        with os.fdopen(reader) as report:
            self.pid = int(report.read())

    def log(self) -> str:
        return self.stderr.read_text()

    def assert_running(self) -> None:
        assert self.process.poll() is None, f"{self.stderr.stem} exited with {self.process.returncode}: {self.log()}"

    def wait(self) -> int:
        return self.process.wait(PATIENCE)

    def output(self) -> str:
        """Waits for the container to succeed, and returns its standard output."""
        assert self.wait() == 0, f"{self.stderr.stem} exited with {self.process.returncode}: {self.log()}"
        return self.stdout.read_text()

    def terminate(self) -> None:
        self.assert_running()
        os.kill(self.pid, signal.SIGTERM)

    def stop(self) -> None:
        self.terminate()
        self.output()

    def kill(self) -> None:
        if self.process.poll() is None:
            os.kill(self.pid, signal.SIGKILL)
        self.wait()

    def peak_memory(self) -> int:
        """The highest resident set size, in bytes, among the container's processes."""
        namespace = os.readlink(f"/proc/{self.pid}/ns/pid")
        peaks = []
        for process in Path("/proc").glob("[0-9]*"):
            try:
                if os.readlink(process / "ns/pid") == namespace:
                    peaks.append(int((process / "status").read_text().split("VmHWM:")[1].split()[0]) << 10)
            except OSError:
                continue
        return max(peaks)


class Engine:
    def __init__(self, archive: Path, work: Path) -> None:
        self.work = work
        self.names: dict[str, str] = {}
        self.containers: list[Container] = []
        self.databases: list[subprocess.Popen[bytes]] = []
        self._numbers, self._addresses = itertools.count(), itertools.count(2)
        self.images = self._load(archive)
        Path("/run/netns").mkdir(exist_ok=True)
        run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
        run("ip", "link", "set", "lo", "up")
        # Without a fixed MAC address, a bridge changes it as ports come and go, which interrupts DNS.
        run(
            "ip", "link", "add", "bridge0", "address", "02:00:00:00:00:01", "up", "type", "bridge", "forward_delay", "0"
        )
        run("ip", "addr", "add", f"{GATEWAY}/24", "dev", "bridge0")
        dns = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        dns.bind((GATEWAY, 53))
        threading.Thread(target=self._serve_dns, args=[dns], daemon=True).start()

    def directory(self, name: str, uid: int = 0, gid: int = 0, mode: int = 0o755) -> Path:
        path = self.work / f"{next(self._numbers):03}-{name}"
        path.mkdir()
        os.chown(path, uid, gid)
        path.chmod(mode)
        return path

    def _load(self, archive: Path) -> dict[str, Image]:
        layout, root, worker = self.directory("layout"), self.directory("image"), self.directory("worker-image")
        run("tar", "-xf", archive, "-C", layout)
        [manifest] = json.loads((layout / "manifest.json").read_text())
        for layer in manifest["Layers"]:
            run("tar", "--numeric-owner", "-xpf", layout / layer, "-C", root)
        config = json.loads((layout / manifest["Config"]).read_text())["config"]
        [tag] = manifest["RepoTags"]
        # The worker image cannot be built without an engine. Its stand-in is this machine's /usr with the
        # binary from the scheduler image.
        shutil.copytree(root / "etc", worker / "etc")
        for name in ["bin", "lib", "lib64", "sbin"]:
            (worker / name).symlink_to(f"usr/{name}")
        mounts = [("/usr", "/usr", True), (str(root / "usr/bin"), "/usr/local/bin", True)]
        worker_config = config | {"Entrypoint": ["dtask"], "WorkingDir": "/"}
        return {tag: Image(root, config), tag.replace(":", "-worker:"): Image(worker, worker_config, mounts)}

    def _serve_dns(self, server: socket.socket) -> None:
        """Answers queries for A records from `self.names`."""
        while True:
            query, client = server.recvfrom(512)
            labels, at = [], 12
            while length := query[at]:
                labels.append(query[at + 1 : at + 1 + length].decode())
                at += 1 + length
            address = self.names.get(".".join(labels).lower())
            answer = b""
            if address and query[at + 1 : at + 3] == b"\0\1":
                answer = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
            header = query[:2] + struct.pack("!HHHHH", 0x8580 if address else 0x8583, 1, bool(answer), 0, 0)
            server.sendto(header + query[12 : at + 5] + answer, client)

    def host(self, connected: bool = True) -> Host:
        """Creates a network namespace with an address that has not been used before."""
        number = next(self._addresses)
        host = Host(f"host{number}", f"{SUBNET}.{number}")
        run("ip", "netns", "add", host.name)
        run("ip", "-n", host.name, "link", "set", "lo", "up")
        if connected:
            peer = ["peer", "name", "eth0", "netns", host.name]
            run("ip", "link", "add", host.name, "master", "bridge0", "up", "type", "veth", *peer)
            run("ip", "-n", host.name, "addr", "add", f"{host.address}/24", "dev", "eth0")
            run("ip", "-n", host.name, "link", "set", "eth0", "up")
        return host

    def disconnect(self, host: Host) -> None:
        """From now on, packets to the host's address get no response."""
        run("ip", "link", "del", host.name)

    def start(self, spec: Spec, host: Host, command: list[str] | None = None) -> Container:
        """Starts a container. With `command`, it runs that instead, as `exec` does in a running one."""
        files = self.directory(spec.name if command is None else "exec")
        (files / "resolv.conf").write_text(f"nameserver {GATEWAY}\n{spec.resolver}")
        (files / "hosts").write_text(f"127.0.0.1 localhost\n{host.address} {spec.name}\n")
        # The process reads its limit as it would from cgroup v2, but the kernel does not enforce it.
        (files / "cgroup").mkdir()
        (files / "cgroup/memory.max").write_text(f"{spec.memory_limit or 'max'}\n")
        mounts = [
            *spec.image.mounts,
            *[(f"/dev/{name}", f"/dev/{name}", False) for name in ["null", "urandom"]],
            *[(str(files / name), f"/etc/{name}", True) for name in ["resolv.conf", "hosts"]],
            (str(files / "cgroup"), "/sys/fs/cgroup", True),
            *spec.mounts,
        ]
        for source, target, _ in [("/proc", "/proc", False), *mounts]:
            point = spec.image.root / target.lstrip("/")
            point.parent.mkdir(parents=True, exist_ok=True)
            if os.path.isdir(source):
                point.mkdir(exist_ok=True)
            else:
                point.touch()
        description = {
            "root": str(spec.image.root),
            "network": f"/run/netns/{host.name}",
            "hostname": spec.name,
            "directory": spec.image.config["WorkingDir"],
            "command": command or spec.command,
            "env": spec.image.env | {"HOSTNAME": spec.name} | spec.env,
            "uid": spec.uid,
            "gid": spec.gid,
            "groups": spec.groups,
            "read_only": spec.read_only,
            "mounts": mounts,
        }
        self.containers.append(Container(description, files / files.name))
        return self.containers[-1]

    def start_postgres(self, name: str, user: str, password: str) -> Host:
        """Starts this machine's PostgreSQL with a user and a database named `user`, as the official image does."""
        programs = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: float(path.parent.name))
        home, host = self.directory("postgres", 65534, 65534), self.host()
        (home / "password").write_text(password)
        unprivileged = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
        options = ["--no-sync", "--auth=scram-sha-256", "--encoding=UTF8", f"--pwfile={home}/password"]
        run(*unprivileged, programs / "initdb", "-D", home / "data", "-U", user, *options)
        with (home / "data/pg_hba.conf").open("a") as rules:
            rules.write("host all all all scram-sha-256\n")
        server = [*unprivileged, str(programs / "postgres")]
        create = [*server, "--single", "-F", "-D", str(home / "data"), "postgres"]
        subprocess.run(create, input=f"CREATE DATABASE {user}\n".encode(), capture_output=True, check=True)
        with (home / "postgres.log").open("w") as log:
            command = ["ip", "netns", "exec", host.name, *server, "-F", "-D", str(home / "data"), "-h", "*", "-k", ""]
            self.databases.append(subprocess.Popen(command, stderr=log))
        self.names[name] = host.address
        ready = [str(programs / "pg_isready"), "--quiet", "--host", host.address, "--username", user]
        until("PostgreSQL is ready", lambda: subprocess.run(ready).returncode == 0)
        return host

    def clear(self) -> None:
        """Stops everything that a scenario has started."""
        while self.containers:
            self.containers.pop().kill()
        while self.databases:
            database = self.databases.pop()
            database.send_signal(signal.SIGQUIT)
            database.wait()
        self.names.clear()
