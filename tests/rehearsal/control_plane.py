"""Runs a real API server and controller manager, and stands in for the kubelet and for cluster DNS."""

import json
import os
import secrets
import shutil
import socket
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from engine import DEPLOY, PATIENCE, run
from kube import NAMESPACE, Kubernetes

PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kubectl"]
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
# `kubectl exec` needs a kubelet, so this wrapper passes the command to the stand-in.
KUBECTL = """#!/bin/sh
case " $* " in
*" exec "*)
    echo "$*" > {home}/exec.new && mv {home}/exec.new {home}/exec
    while test -e {home}/exec; do sleep 0.1; done
    cat {home}/exec.out ;;
*) exec {kubectl} "$@" ;;
esac
"""


def missing_programs() -> list[str]:
    return [name for name in PROGRAMS if not shutil.which(name)]


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def is_ready(pod: dict[str, Any]) -> bool:
    return any(it["type"] == "Ready" and it["status"] == "True" for it in pod["status"].get("conditions", []))


class ControlPlane:
    """Applies the kustomization, and runs the scheduler pods that the StatefulSet controller creates."""

    def __init__(self, cluster: Kubernetes) -> None:
        self.cluster, self.home = cluster, cluster.engine.directory("control-plane")
        self.processes: list[subprocess.Popen[bytes]] = []
        # The uid of each pod that has been started, by ordinal.
        self.started: dict[int, str] = {}
        # Pods that do not start, as if their image could not be pulled or their machine were full.
        self.held: set[int] = set()
        # Pods whose status is not updated, as after the failure of their machine.
        self.silent: set[int] = set()
        # While set, it is an error to delete a pod that the quorum needs.
        self.guards_quorum = False
        self.token, self.url = secrets.token_hex(16), f"https://127.0.0.1:{free_port()}"
        self.environment = os.environ | {"KUBECONFIG": f"{self.home}/config", "HOME": str(self.home)}
        self.environment["PATH"] = f"{self.home}:{os.environ['PATH']}"
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname, self.context.verify_mode = False, ssl.CERT_NONE
        self.manifests = Path(shutil.copytree(DEPLOY / "kubernetes", self.home / "manifests"))

    def start(self) -> None:
        home, etcd = self.home, f"http://127.0.0.1:{free_port()}"
        (home / "kubectl").write_text(KUBECTL.format(home=home, kubectl=shutil.which("kubectl")))
        (home / "kubectl").chmod(0o755)
        (home / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        run("openssl", "genrsa", "-out", home / "key", "2048")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": self.url, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        (home / "config").write_text(json.dumps(config))
        self.spawn(
            "etcd",
            f"--data-dir={home}/etcd",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls=http://127.0.0.1:{free_port()}",
        )
        self.spawn(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--cert-dir={home}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={self.url.rsplit(':', 1)[1]}",
            f"--token-auth-file={home}/tokens",
            f"--service-account-key-file={home}/key",
            f"--service-account-signing-key-file={home}/key",
            f"--service-account-issuer={self.url}",
            "--service-cluster-ip-range=10.96.0.0/24",
        )
        deadline = time.monotonic() + PATIENCE
        while subprocess.run(["kubectl", "get", "--raw=/readyz"], env=self.environment, capture_output=True).returncode:
            assert time.monotonic() < deadline, f"the API server does not start; see {home}"
            time.sleep(1)
        self.spawn(
            "kube-controller-manager",
            f"--kubeconfig={home}/config",
            "--controllers=statefulset,disruption,endpointslice,serviceaccount",
            "--leader-elect=false",
            "--secure-port=0",
        )
        # The EndpointSlice controller skips the pods of a node that does not exist.
        self.request("POST", "/api/v1/nodes", {"metadata": {"name": "machine"}})

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()

    def spawn(self, *command: str) -> subprocess.Popen[bytes]:
        with (self.home / f"{Path(command[0]).name}.log").open("w") as log:
            self.processes.append(subprocess.Popen(command, env=self.environment, stdout=log, stderr=log))
        return self.processes[-1]

    def kubectl(self, *arguments: str) -> str:
        result = subprocess.run(["kubectl", *arguments], env=self.environment, capture_output=True, text=True)
        assert result.returncode == 0, f"kubectl {arguments}: {result.stderr}"
        return result.stdout

    def request(self, method: str, path: str, body: Any = None) -> Any:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        request = urllib.request.Request(self.url + path, body and json.dumps(body).encode(), headers, method=method)
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.context)
        )
        with opener.open(request, timeout=PATIENCE) as response:
            return json.load(response)

    def apply(self, files: dict[str, str]) -> None:
        """`kubectl apply`, with these contents of the schedulers' Secret."""
        for name, content in files.items():
            (self.manifests / name).write_text(content)
        self.kubectl("apply", "--kustomize", str(self.manifests))
        template = json.loads(self.kubectl("get", "statefulset/dtask", "-o", "json"))["spec"]["template"]
        [volume] = template["spec"]["volumes"]
        self.cluster.secrets[volume["secret"]["secretName"]] = files

    def update(self, seconds: int = int(PATIENCE)) -> tuple[int, str]:
        """Runs update.sh, and returns its exit status and output."""
        script = self.spawn(str(self.manifests / "update.sh"), NAMESPACE, str(seconds))
        while script.poll() is None:
            self.sync()
        return script.returncode, (self.home / "update.sh.log").read_text()

    def pods(self) -> dict[int, dict[str, Any]]:
        return {int(it["metadata"]["name"].removeprefix("dtask-")): it for it in self.request("GET", PODS)["items"]}

    def api_endpoints(self) -> int:
        """The number of pods to which the Service `dtask-api` routes."""
        path = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
        slices = self.request("GET", f"{path}?labelSelector=kubernetes.io/service-name=dtask-api")["items"]
        return sum(endpoint["conditions"]["ready"] for it in slices for endpoint in it["endpoints"] or [])

    def until(self, what: str, check: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PATIENCE
        while not check():
            assert time.monotonic() < deadline, f"timed out waiting until {what}"
            self.sync()

    def until_ready(self, *ordinals: int) -> None:
        """Waits until exactly these pods are ready."""

        def matches() -> bool:
            pods = self.pods().items()
            return {at for at, it in pods if is_ready(it) and "deletionTimestamp" not in it["metadata"]} == {*ordinals}

        self.until(f"the pods {ordinals} are ready", matches)

    def sync(self) -> None:
        """One round of the kubelet's work."""
        time.sleep(0.3)
        pods = self.pods()
        for ordinal, pod in pods.items():
            if self.guards_quorum and "deletionTimestamp" in pod["metadata"] and ordinal in self.cluster.schedulers:
                others = [at for at in self.cluster.schedulers if "deletionTimestamp" not in pods[at]["metadata"]]
                voters = [at for at in others if self.cluster.schedulers[at].votes()]
                assert len(voters) >= 2, f"dtask-{ordinal} was deleted, and only the pods {voters} vote"
        for ordinal, pod in pods.items():
            if ordinal not in self.silent:
                self.sync_pod(ordinal, pod)
        request = self.home / "exec"
        if request.exists():
            options, command = request.read_text().split(" -- ")
            words = options.split()
            target = self.cluster.schedulers[int(words[words.index("exec") + 1].removeprefix("dtask-"))]
            container = self.cluster.engine.start(target.spec, target.host, command.split())
            container.wait()
            (self.home / "exec.out").write_text(container.stdout.read_text())
            request.unlink()

    def sync_pod(self, ordinal: int, pod: dict[str, Any]) -> None:
        path, uid = f"{PODS}/{pod['metadata']['name']}", pod["metadata"]["uid"]
        if "deletionTimestamp" in pod["metadata"]:
            if ordinal in self.cluster.schedulers:
                self.cluster.delete_scheduler(ordinal)
            # The API server itself removes a pod that has no node.
            if "nodeName" in pod["spec"]:
                self.request("DELETE", path, {"gracePeriodSeconds": 0})
        elif self.started.get(ordinal) != uid:
            if ordinal not in self.held:
                self.request("POST", f"{path}/binding", {"metadata": pod["metadata"], "target": {"name": "machine"}})
                self.cluster.start_scheduler(ordinal, template=pod["spec"])
                self.started[ordinal] = uid
        else:
            running = self.cluster.schedulers.get(ordinal)
            ready = running is not None and running.probe("readinessProbe")
            if running and "podIP" not in pod["status"] or ready != is_ready(pod):
                now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
                condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": now}
                address = running.host.address if running else pod["status"]["podIP"]
                status = {"phase": "Running", "conditions": [condition], "podIP": address}
                self.request("PATCH", f"{path}/status", {"status": status})
