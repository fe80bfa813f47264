"""The scenarios of the rehearsal. Start them with the `run` script in this directory."""

import http.client
import json
import shutil
import socket
import ssl
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import compose
import kube
import tomllib
from control_plane import ControlPlane, missing_programs
from engine import Engine, run, until
from kube import Kubernetes, Pod

# The oldest Kubernetes version that docs/operations/kubernetes.md names.
KUBERNETES_VERSION = "1.27"


def schemas(_: Engine) -> None:
    tools = Path(sys.executable).parent
    run(tools / "check-jsonschema", "--builtin-schema", "vendor.compose-spec", compose.FILE)
    report = run(tools / "kubernetes-validate", "--strict", "--kubernetes-version", KUBERNETES_VERSION, *kube.MANIFESTS)
    # The tool only warns about a kind that has no schema.
    assert report.count(" passed ") == sum(path.read_text().count("apiVersion:") for path in kube.MANIFESTS), report


def installed(engine: Engine) -> tuple[Kubernetes, Pod]:
    cluster = Kubernetes(engine)
    cluster.install()
    worker = cluster.start_worker("dtask-worker-a")
    assert cluster.dtask("run", "--", "echo", "hello") == "hello\n"
    cluster.dtask("submit", "later", "--id", "kept", "--in", "1d")
    return cluster, worker


def assert_runs_task(cluster: Kubernetes) -> None:
    # Unlike `dtask run`, this does not fail if a change of leader interrupts the live output.
    assert cluster.dtask("submit", "--wait", "--", "id", "-u").strip() == "65532"


def assert_intact(cluster: Kubernetes) -> None:
    assert json.loads(cluster.dtask("task", "get", "kept", "-o", "json"))["status"] == "waiting"
    assert_runs_task(cluster)


def call(pod: Pod, name: str, access: str, path: str, body: Any = None) -> tuple[int, str]:
    """Sends an HTTPS request to a pod under a host name, with the token and CA of an access file."""
    credentials = tomllib.loads(access)
    context = ssl.create_default_context(cadata=credentials["authority"])
    connection = http.client.HTTPSConnection(name, 7180)
    connection.sock = context.wrap_socket(socket.create_connection((pod.host.address, 7180), 60), server_hostname=name)
    headers = {"Authorization": f"Bearer {credentials['token']}", "Content-Type": "application/json"}
    try:
        connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def basics(engine: Engine) -> None:
    """Installs, scrapes metrics, replaces a pod that has a new address and an empty volume, and drains a worker."""
    cluster, worker = installed(engine)
    access = cluster.dtask("token", "create", "prometheus", "--role", "metrics")
    for name in [f"dtask-0.dtask.{kube.NAMESPACE}.svc", "dtask-api"]:
        status, page = call(cluster.schedulers[0], name, access, "/metrics")
        assert status == 200 and "dtask_" in page, page
    cluster.delete_scheduler(1, lose_volume=True)
    cluster.start_scheduler(1)

    # The attempt runs until the file exists, so it is certain to be running when the worker gets SIGTERM.
    [tmp] = [Path(source) for source, target, _ in worker.spec.mounts if target == "/tmp"]
    script = "touch /tmp/started; until test -e /tmp/finish; do sleep 0.1; done; echo drained"
    task = cluster.execute("submit", "--wait", "--max-retries", "0", "--", "sh", "-c", script)
    until("the attempt has started", (tmp / "started").exists)
    worker.container.terminate()
    until("the worker drains", lambda: "drain" in worker.container.log())
    cluster.start_worker("dtask-worker-b")
    assert cluster.dtask("submit", "--wait", "--", "uname", "-n").strip() == "dtask-worker-b"
    (tmp / "finish").touch()
    assert task.output().strip() == "drained"
    worker.container.output()

    cluster.until_members([1, 3, 4])
    assert_intact(cluster)


def rolling_restart(engine: Engine) -> None:
    """Every pod gets a new address: first one at a time during a long attempt, then all at once."""
    cluster, _ = installed(engine)
    cluster.dtask("submit", "--id", "long", "--max-retries", "0", "--", "sleep", "15")
    for ordinal in [2, 1, 0]:
        cluster.delete_scheduler(ordinal)
        assert_runs_task(cluster)
        cluster.start_scheduler(ordinal).until_ready()
    cluster.dtask("task", "wait", "long")
    for ordinal in range(3):
        cluster.delete_scheduler(ordinal)
    for ordinal in range(3):
        cluster.start_scheduler(ordinal)
    cluster.until_ready()
    cluster.until_members([1, 2, 3])
    assert_intact(cluster)


def empty_volumes(engine: Engine) -> None:
    """Every pod loses its volume in turn, one of them twice, and starts before it can reach the others."""
    cluster, _ = installed(engine)
    for ordinal, members in [(0, [2, 3, 4]), (1, [3, 4, 5]), (2, [4, 5, 6]), (0, [5, 6, 7])]:
        cluster.delete_scheduler(ordinal, lose_volume=True)
        names = dict(engine.names)
        engine.names.clear()
        pod = cluster.start_scheduler(ordinal)
        until("the pod waits for its peers", partial(pod.probe, "startupProbe"))
        assert not pod.probe("readinessProbe")
        engine.names.update(names)
        cluster.until_members(members)
        assert_intact(cluster)


def lost_quorum(engine: Engine) -> None:
    """Two empty pods neither form a cluster nor vote, whether the survivor is down or up."""
    cluster, _ = installed(engine)
    cluster_id = cluster.status()["cluster_id"]
    cluster.delete_scheduler(0)
    for ordinal in [1, 2]:
        cluster.delete_scheduler(ordinal, lose_volume=True)
    empty = [cluster.start_scheduler(ordinal) for ordinal in [1, 2]]

    def assert_stays_unready() -> None:
        # Forming a cluster and electing a leader takes about 2 s.
        deadline = time.monotonic() + 10
        while time.monotonic() < deadline:
            assert not any(pod.probe("readinessProbe") for pod in cluster.schedulers.values())
            time.sleep(0.2)
        assert not any("cluster formed" in pod.container.log() for pod in empty)

    assert_stays_unready()
    survivor = cluster.start_scheduler(0)
    until("the empty pods ask to join", lambda: all("waiting to join" in pod.container.log() for pod in empty))
    assert_stays_unready()
    assert survivor.probe("livenessProbe")

    # The recovery of docs/operations/kubernetes.md, while the empty pods keep running.
    survivor.container.stop()
    recover = ["dtask", "cluster", "recover", "--data", "/var/lib/dtask", "--lost", "2,3"]
    engine.start(survivor.spec, survivor.host, [*recover, "--history-file", "/etc/dtask/history.url"]).output()
    engine.disconnect(survivor.host)
    cluster.start_scheduler(0)
    cluster.until_ready()
    until("all nodes vote", lambda: [it["role"] != "learner" for it in cluster.status()["nodes"]] == [True] * 3)
    assert cluster.status()["cluster_id"] != cluster_id
    cluster.dtask("cluster", "resume")
    assert_intact(cluster)


def scale_out(engine: Engine) -> None:
    """Grows to 5 pods after a replacement has taken the id that `--peer` gives to the fourth pod."""
    cluster, _ = installed(engine)
    cluster.delete_scheduler(0, lose_volume=True)
    cluster.start_scheduler(0)
    cluster.until_members([2, 3, 4])
    [peers] = [
        it for it in cluster.stateful_set["template"]["spec"]["containers"][0]["env"] if it["name"] == "DTASK_PEER"
    ]
    peers["value"] += "".join(f",{at + 1}=dtask-{at}.dtask.$(NAMESPACE).svc:7100" for at in [3, 4])
    for ordinal in [3, 4]:
        cluster.start_scheduler(ordinal)
    cluster.until_members([2, 3, 4, 5, 6], learners=2)
    assert not any(cluster.schedulers[ordinal].probe("readinessProbe") for ordinal in [3, 4])
    cluster.dtask("cluster", "seats", "5")
    cluster.until_ready()
    for ordinal in [2, 1, 0]:
        cluster.delete_scheduler(ordinal)
        cluster.start_scheduler(ordinal).until_ready()
    cluster.until_members([2, 3, 4, 5, 6])
    assert_intact(cluster)


def memory_limit(engine: Engine) -> None:
    """Fills the cluster until it refuses work, then restarts and replaces nodes, and drains the backlog."""
    cluster = Kubernetes(engine)
    cluster.stateful_set["template"]["spec"]["containers"][0]["resources"]["limits"]["memory"] = "512Mi"
    cluster.install()
    access = cluster.dtask("token", "create", "load", "--role", "submit")
    batch = {"tasks": [{"type": "large", "payload": "x" * 65_000}] * 32}
    accepted: list[str] = []

    def submit() -> str | None:
        """Submits one batch, and returns the refusal if memory is short."""
        status, text = call(cluster.schedulers[0], "dtask-api", access, "/v1/tasks/batch", batch)
        if status == 200:
            accepted.extend(it["accepted"]["id"] for it in json.loads(text)["results"] if it["accepted"])
        return text if status == 429 and "512 MiB memory limit" in text else None

    def assert_within_limit() -> None:
        peaks = [pod.container.peak_memory() >> 20 for pod in cluster.schedulers.values()]
        print(f"  {len(accepted)} tasks of 65 kB accepted, peak memory of the nodes: {peaks} MiB")
        assert max(peaks) < 512

    while not (refusal := submit()):
        assert len(accepted) * 65_000 < 512 << 20, "the cluster accepted more than its memory limit"
    assert json.loads(refusal)["reason"] == "QUEUE_FULL"
    assert len(accepted) * 65_000 > 64 << 20
    assert_within_limit()
    cluster.delete_scheduler(1)
    cluster.start_scheduler(1).until_ready()
    cluster.delete_scheduler(2, lose_volume=True)
    cluster.start_scheduler(2)
    cluster.until_members([1, 2, 4])
    assert_within_limit()
    cluster.start_worker("dtask-worker-a", ("--noop", "large"))
    until("the backlog has run", lambda: cluster.status()["live_tasks"] == 0)
    assert cluster.status()["executions_opened"] >= len(accepted)
    cluster.dtask("task", "wait", accepted[-1])
    assert_within_limit()
    before = len(accepted)
    until("new work is accepted again", lambda: not submit() and len(accepted) > before)


def real_controllers(engine: Engine) -> None:
    """Installs, updates and restarts the cluster under the controllers of Kubernetes."""
    cluster = Kubernetes(engine)
    plane = ControlPlane(cluster)
    try:
        plane.start()
        files = cluster.secret_files()
        # The database's name does not resolve, and the backlog is small enough to fill.
        manifest = plane.manifests / "scheduler.yaml"
        text = manifest.read_text().replace("[serve]", "[serve, --history-memory=16777216]")
        manifest.write_text(text.replace("minReadySeconds: 15", "minReadySeconds: 2"))
        plane.apply(files | {"history.url": "postgres://dtask@wrong.example/dtask\n"})
        plane.until_ready(0, 1, 2)
        cluster.dtask("submit", "later", "--id", "kept", "--in", "1d")
        plane.guards_quorum = True
        update_repairs_full_backlog(plane, files)
        update_waits_for_failed_pod(plane)
        update_stops_at_broken_pod(plane, files)
        plane.guards_quorum = False
        # A cluster that was stopped completely gets its quorum back, even without its first pod.
        plane.kubectl("scale", "statefulset/dtask", "--replicas=0")
        plane.until("all pods are gone", lambda: not plane.pods())
        plane.held = {0}
        plane.kubectl("scale", "statefulset/dtask", "--replicas=3")
        plane.until_ready(1, 2)
        plane.held = set()
        plane.until_ready(0, 1, 2)
        assert_intact(cluster)
    finally:
        plane.stop()


def update_repairs_full_backlog(plane: ControlPlane, files: dict[str, str]) -> None:
    cluster = plane.cluster
    cluster.start_worker("dtask-worker-a", ("--noop", "large"))
    access = cluster.dtask("token", "create", "load", "--role", "submit")
    batch = {"tasks": [{"type": "large", "payload": "x" * 65_000}] * 32}

    def is_full() -> bool:
        call(cluster.schedulers[0], "dtask-api", access, "/v1/tasks/batch", batch)
        return not any(pod.probe("readinessProbe", "/readyz") for pod in cluster.schedulers.values())

    until("the history backlog is full", is_full)
    plane.sync()
    assert all(pod.probe("readinessProbe") for pod in cluster.schedulers.values()), "the API has lost its pods"
    plane.until("the API has 3 endpoints", lambda: plane.api_endpoints() == 3)
    plane.apply(files)
    status, output = plane.update()
    assert status == 0 and output.count("replacing") == 3, output
    plane.until("history has caught up", lambda: cluster.status().get("history_lag") == 0)


def update_waits_for_failed_pod(plane: ControlPlane) -> None:
    # The machine of pod 0 fails, and Kubernetes has not noticed yet.
    plane.silent = plane.held = {0}
    plane.cluster.delete_scheduler(0, lose_volume=True)
    until("the leader misses a voter", lambda: plane.cluster.status().get("spare") == 0)
    plane.kubectl("rollout", "restart", "statefulset/dtask")
    status, output = plane.update(seconds=5)
    assert status == 1 and "a voter can fail" in output and "replacing" not in output, output
    # Now the pod is unready, and its replacement cannot start.
    plane.silent = set()
    plane.until_ready(1, 2)
    status, output = plane.update(seconds=10)
    assert status == 1 and "not ready: dtask-0" in output and output.count("replacing") == 1, output
    # It starts on an empty volume, so the update must also wait until it has a seat.
    plane.held = set()
    status, output = plane.update()
    assert status == 0 and output.count("replacing") == 2, output


def update_stops_at_broken_pod(plane: ControlPlane, files: dict[str, str]) -> None:
    plane.held = {2}
    plane.apply(files | {"history.url": "none\n"})
    status, output = plane.update(seconds=10)
    assert status == 1 and "not ready: dtask-2" in output and output.count("replacing") == 1, output
    # Undoing the change replaces only the broken pod.
    plane.apply(files)
    broken = plane.pods()[2]["metadata"]["uid"]
    plane.update(seconds=5)
    plane.held = set()
    status, output = plane.update()
    assert status == 0 and "replacing" not in output and plane.pods()[2]["metadata"]["uid"] != broken, output


def docker_compose(engine: Engine) -> None:
    """Starts the project, runs a task, starts it a second time, and replaces a scheduler's volume."""
    project = compose.Compose(engine)

    def dtask(*arguments: str) -> str:
        return project.execute("scheduler-1", "dtask", *arguments).output()

    project.up()
    assert dtask("run", "--", "echo", "hello") == "hello\n"
    dtask("submit", "later", "--id", "kept", "--in", "1d")
    project.down()
    project.up()
    project.remove("scheduler-2")
    project.remove_volume("scheduler-2-data")
    project.up("scheduler-2")

    def is_replaced() -> bool:
        status = project.execute("scheduler-1", "dtask", "cluster", "status", "-o", "json")
        if status.wait() != 0:
            return False
        view = json.loads(status.output())
        voters = [node["id"] for node in view["nodes"] if node["role"] != "learner"]
        # An empty backlog shows that the generated password opens the database.
        return voters == [1, 3, 4] and view["history_lag"] == 0

    until("node 4 has replaced node 2", is_replaced)
    assert "kept" in dtask("task", "get", "kept")
    assert dtask("run", "--", "id", "-u") == "65532\n"
    project.down()


QUICK: list[Callable[[Engine], None]] = [basics]
ALL = [schemas, *QUICK, rolling_restart, empty_volumes, lost_quorum, scale_out, memory_limit, docker_compose]
ALL += [real_controllers]


def main() -> int:
    archive, *names = sys.argv[1:] or [""]
    known = {scenario.__name__: scenario for scenario in ALL}
    if not archive or (names != ["--quick"] and not set(names) <= set(known)):
        print(f"usage: run IMAGE_ARCHIVE [--quick | SCENARIO...]\nscenarios: {' '.join(known)}", file=sys.stderr)
        return 2
    scenarios = QUICK if names == ["--quick"] else [known[name] for name in names] or ALL
    if real_controllers in scenarios and (missing := missing_programs()):
        print(f"real_controllers: NOT RUN, because these programs are not on PATH: {' '.join(missing)}")
        if names:
            return 1
        scenarios = [scenario for scenario in scenarios if scenario is not real_controllers]
    work = Path(tempfile.mkdtemp(prefix="dtask-rehearsal-"))
    work.chmod(0o711)
    engine = Engine(Path(archive), work)
    for scenario in scenarios:
        began = time.monotonic()
        try:
            scenario(engine)
        except BaseException:
            for container in engine.containers:
                if "exec" not in container.stderr.name:
                    print(f"--- {container.stderr.stem}", *container.log().splitlines()[-15:], sep="\n")
            print(f"{scenario.__name__}: FAILED; the logs are in {work}")
            raise
        engine.clear()
        print(f"{scenario.__name__}: passed in {time.monotonic() - began:.0f} s")
    shutil.rmtree(work)
    return 0


if __name__ == "__main__":
    sys.exit(main())
