"""Runs the pods of deploy/kubernetes as the kubelet would."""

import dataclasses
import http.client
import json
import os
import re
import secrets
import ssl
from functools import partial
from pathlib import Path
from typing import Any

import yaml
from engine import DEPLOY, Container, Engine, Host, Spec, run, until

KUSTOMIZATION = yaml.safe_load((DEPLOY / "kubernetes/kustomization.yaml").read_text())
MANIFESTS = [DEPLOY / "kubernetes" / name for name in KUSTOMIZATION["resources"]]
NAMESPACE = KUSTOMIZATION["namespace"]


@dataclasses.dataclass
class Pod:
    spec: Spec
    host: Host
    container: Container
    # The container's entry in the manifest.
    manifest: dict[str, Any]

    def probe(self, kind: str, path: str | None = None) -> bool:
        """Sends one HTTPS probe. Like the kubelet, it uses the pod's address and does not verify the certificate."""
        self.container.assert_running()
        probe = self.manifest[kind]
        get = probe["httpGet"]
        assert get["scheme"] == "HTTPS"
        [port] = [port["containerPort"] for port in self.manifest["ports"] if port["name"] == get["port"]]
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection(
            self.host.address, port, timeout=probe["timeoutSeconds"], context=context
        )
        try:
            connection.request("GET", path or get["path"])
            return 200 <= connection.getresponse().status < 400
        except OSError:
            return False
        finally:
            connection.close()

    def votes(self) -> bool:
        return self.probe("readinessProbe", "/voterz")

    def until_ready(self) -> None:
        for kind in ["startupProbe", "livenessProbe", "readinessProbe"]:
            until(f"{self.spec.name} passes its {kind}", partial(self.probe, kind))


class Kubernetes:
    """One installation of the manifests, with the steps of docs/operations/kubernetes.md."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        documents = [document for path in MANIFESTS for document in yaml.safe_load_all(path.read_text())]
        self.objects = {(it["kind"], it["metadata"]["name"]): it for it in documents}
        self.stateful_set = self.objects["StatefulSet", "dtask"]["spec"]
        self.schedulers: dict[int, Pod] = {}
        self.claims: dict[str, Path] = {}
        self.secrets: dict[str, dict[str, str]] = {}
        service = self.objects["Service", self.stateful_set["serviceName"]]["spec"]
        # The rehearsal starts pods together and publishes their names at once, so the manifests must ask for both.
        assert self.stateful_set["podManagementPolicy"] == "Parallel"
        # Only evictions respect the disruption budget, and it protects the quorum only if ready pods vote.
        assert self.stateful_set["updateStrategy"]["type"] == "OnDelete"
        assert self.objects["PodDisruptionBudget", "dtask"]["spec"]["maxUnavailable"] == 1
        assert self.stateful_set["template"]["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"] == "/voterz"
        assert service["clusterIP"] == "None" and service["publishNotReadyAddresses"]
        labels = self.stateful_set["template"]["metadata"]["labels"]
        for (kind, _), it in self.objects.items():
            if kind in ["Service", "PodDisruptionBudget"]:
                selector = it["spec"]["selector"]
                assert selector.get("matchLabels", selector) == labels, it

    def secret_files(self) -> dict[str, str]:
        """Starts the history database, and returns the files of the schedulers' Secret."""
        password, key = secrets.token_hex(16), self.engine.directory("key") / "cluster.key"
        self.engine.start_postgres("postgres.example", "dtask", password)
        image = self.engine.images[self.stateful_set["template"]["spec"]["containers"][0]["image"]]
        run(image.root / "usr/bin/dtask", "cluster", "key", key)
        return {"cluster.key": key.read_text(), "history.url": f"postgres://dtask:{password}@postgres.example/dtask\n"}

    def install(self) -> None:
        """Creates the schedulers' Secret and starts their pods."""
        files = self.secret_files()
        for generator in KUSTOMIZATION["secretGenerator"]:
            self.secrets[generator["name"]] = {name: files[name] for name in generator["files"]}
        ordinals = range(self.stateful_set["replicas"])
        # DNS records appear some time after the pods start.
        for ordinal in ordinals:
            self.start_scheduler(ordinal, publish=False)
        for ordinal in ordinals:
            until("the pod has started", partial(self.schedulers[ordinal].probe, "startupProbe"))
            assert not self.schedulers[ordinal].probe("readinessProbe")
        for ordinal in ordinals:
            self.publish(ordinal)
        self.until_ready()

    def until_ready(self) -> None:
        for pod in self.schedulers.values():
            pod.until_ready()

    def start_scheduler(self, ordinal: int, publish: bool = True, template: dict[str, Any] | None = None) -> Pod:
        """Starts a pod of the StatefulSet, with a new address."""
        host = self.engine.host()
        if publish:
            self.engine.names[self._name(ordinal)] = host.address
        template = template or self.stateful_set["template"]["spec"]
        self.schedulers[ordinal] = self._start(f"dtask-{ordinal}", template, host)
        return self.schedulers[ordinal]

    def publish(self, ordinal: int) -> None:
        self.engine.names[self._name(ordinal)] = self.schedulers[ordinal].host.address

    def _name(self, ordinal: int) -> str:
        return f"dtask-{ordinal}.{self.stateful_set['serviceName']}.{NAMESPACE}.svc.cluster.local"

    def delete_scheduler(self, ordinal: int, lose_volume: bool = False) -> None:
        """Deletes a pod gracefully, or kills it and deletes its volume."""
        pod = self.schedulers.pop(ordinal)
        if lose_volume:
            pod.container.kill()
            del self.claims[f"data-{pod.spec.name}"]
        else:
            pod.container.stop()
        self.engine.disconnect(pod.host)
        del self.engine.names[self._name(ordinal)]

    def start_worker(self, name: str, extra_args: tuple[str, ...] = ()) -> Pod:
        if "dtask-worker" not in self.secrets:
            access = self.dtask("token", "create", "worker", "--role", "worker", "--children", "--type", "*")
            self.secrets["dtask-worker"] = {"worker.access": access}
        template = self.objects["Deployment", "dtask-worker"]["spec"]["template"]["spec"]
        return self._start(name, template, self.engine.host(), extra_args)

    def execute(self, *arguments: str) -> Container:
        """`kubectl exec POD -- dtask ARGUMENTS`, in the first pod that exists."""
        pod = self.schedulers[min(self.schedulers)]
        return self.engine.start(pod.spec, pod.host, ["dtask", *arguments])

    def dtask(self, *arguments: str) -> str:
        return self.execute(*arguments).output()

    def status(self) -> dict[str, Any]:
        command = self.execute("cluster", "status", "-o", "json")
        # The command also prints the status when it fails because the cluster is degraded.
        command.wait()
        status: dict[str, Any] = json.loads(command.stdout.read_text() or "{}")
        return status

    def until_members(self, ids: list[int], learners: int = 0) -> None:
        def matches() -> bool:
            for pod in self.schedulers.values():
                pod.container.assert_running()
            nodes = self.status().get("nodes", [])
            return [node["id"] for node in nodes] == ids and [n["role"] for n in nodes].count("learner") == learners

        until(f"the members are {ids}", matches)

    def _start(self, name: str, template: dict[str, Any], host: Host, extra_args: tuple[str, ...] = ()) -> Pod:
        [container] = template["containers"]
        image, security = self.engine.images[container["image"].rpartition("/")[2]], template["securityContext"]
        fields = {"metadata.name": name, "metadata.namespace": NAMESPACE}
        env: dict[str, str] = {}

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], text)

        for it in container["env"]:
            env[it["name"]] = expand(it["value"]) if "value" in it else fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
        # The manifests turn service links off. They are set anyway, as they would be in a user's own pods.
        for prefix in ["DTASK", "DTASK_API"]:
            env |= {f"{prefix}_PORT": "tcp://10.96.0.9:7100", f"{prefix}_SERVICE_HOST": "10.96.0.9"}
        volumes = {volume["name"]: volume for volume in template["volumes"]}
        mounts = []
        for it in container["volumeMounts"]:
            source = self._volume(f"{it['name']}-{name}", volumes.get(it["name"]), security["fsGroup"])
            mounts.append((str(source), it["mountPath"], it.get("readOnly", False)))
        limit = container["resources"]["limits"]["memory"]
        spec = Spec(
            name=name,
            image=image,
            command=[*image.config["Entrypoint"], *map(expand, container["args"]), *extra_args],
            env=env,
            uid=security["runAsUser"],
            gid=security["runAsGroup"],
            groups=[security["fsGroup"]],
            read_only=container["securityContext"]["readOnlyRootFilesystem"],
            mounts=mounts,
            memory_limit=int(limit[:-2]) << {"Mi": 20, "Gi": 30}[limit[-2:]],
            resolver=f"search {NAMESPACE}.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n",
        )
        assert spec.uid != 0 and spec.read_only
        return Pod(spec, host, self.engine.start(spec, host), container)

    def _volume(self, name: str, volume: dict[str, Any] | None, group: int) -> Path:
        """Prepares a volume. Root owns each one, and the pod gets access through its fsGroup."""
        if volume is None or "persistentVolumeClaim" in volume:
            if name not in self.claims:
                assert any(name.startswith(it["metadata"]["name"]) for it in self.stateful_set["volumeClaimTemplates"])
                self.claims[name] = self.engine.directory(name, 0, group, 0o2775)
                (self.claims[name] / "lost+found").mkdir(0o770)
            return self.claims[name]
        if "emptyDir" in volume:
            return self.engine.directory(name, 0, group, 0o2777)
        path = self.engine.directory(name, 0, group, 0o2755)
        (path / "..data").mkdir()
        for key, content in self.secrets[volume["secret"]["secretName"]].items():
            file = path / "..data" / key
            file.write_text(content)
            os.chown(file, 0, group)
            file.chmod(volume["secret"]["defaultMode"])
            (path / key).symlink_to(f"..data/{key}")
        return path
