"""Renders the Helm chart, and turns its pods into local commands as the kubelet would."""

import json
import re
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from packages.commands import ROOT, binary, output

CHART = ROOT / "deploy/helm/cribwork"
DOMAIN = "db-cribwork-nodes.prod.svc.cluster.local"

Values = Mapping[str, object]


def helm(*arguments: str | Path, values: Values, status: int = 0) -> str:
    return output(
        "helm",
        *arguments,
        CHART,
        "--namespace=prod",
        "--values=-",
        stdin=json.dumps(values),
        env={"KUBECONFIG": "/dev/null"},
        status=status,
    )


class Release:
    """The objects of the release `db` in the namespace `prod`."""

    def __init__(self, values: Values) -> None:
        self.objects = [found for found in yaml.safe_load_all(helm("template", "db", values=values)) if found]

    def one(self, kind: str, name: str | None = None) -> Any:
        (found,) = (it for it in self.objects if it["kind"] == kind and name in (None, it["metadata"]["name"]))
        return found

    def template(self, kind: str) -> Any:
        return self.one(kind)["spec"]["template"]


def create_secrets(directory: Path, *hosts: str) -> None:
    """Create a directory for each Secret: `certs` as the manual makes it, the two of cert-manager, and `keys`."""
    (directory / "keys").mkdir(exist_ok=True)
    for name, digit in ("first", "1"), ("second", "2"):
        (directory / "keys" / name).write_text(digit * 64)
    certs = directory / "certs"
    output(binary(), "cert", "init", "--certs-dir", certs)
    output(binary(), "cert", "node", *hosts, "--certs-dir", certs)
    for target, source in {
        "db-cribwork-node/ca.crt": "ca.crt",
        "db-cribwork-node/tls.crt": "node.crt",
        "db-cribwork-node/tls.key": "node.key",
        "users/ca.crt": "users-ca.crt",
    }.items():
        (directory / target).parent.mkdir(exist_ok=True)
        shutil.copy(certs / source, directory / target)


def create_issuer_secrets(directory: Path, host: str) -> None:
    """Create the Secrets of cert-manager's issuers `nodes` and `users` under one root, and that of the nodes."""
    request = ["openssl", "req", "-config", "/dev/null", "-x509", "-days", "90", "-noenc", "-newkey", "ed25519"]
    request += ["-addext", "basicConstraints=critical,CA:TRUE"]
    parent = ["-CA", "root/tls.crt", "-CAkey", "root/tls.key"]
    for name in "root", "nodes", "users":
        (directory / name).mkdir()
        files = ["-keyout", f"{name}/tls.key", "-out", f"{name}/tls.crt"]
        output(*request, "-subj", f"/CN={name}", *files, *([] if name == "root" else parent), cwd=directory)
    (directory / "db-cribwork-node").mkdir()
    files = ["--tls-cert=db-cribwork-node/tls.crt", "--tls-key=db-cribwork-node/tls.key", "--tls-ca=nodes/tls.crt"]
    output(binary(), "cert", "node", host, "--certs-dir=.", *files, cwd=directory)
    for name in "nodes", "users", "db-cribwork-node":
        shutil.copy(directory / "root/tls.crt", directory / name / "ca.crt")


class Pod:
    """The command and environment of a pod. Its volumes are below `directory`, beside the Secrets."""

    def __init__(self, release: Release, kind: str, name: str, directory: Path, ip: str = "") -> None:
        spec = release.template(kind)["spec"]
        (self.container,) = spec["containers"]
        self._root = directory / name
        self._mounts = {mount["name"]: mount["mountPath"] for mount in self.container.get("volumeMounts", [])}
        for volume in spec.get("volumes", []):
            self._mount(volume, release, directory)
        fields = {"metadata.name": name, "status.podIP": ip, "metadata.labels['topology.kubernetes.io/zone']": ""}
        self.env: dict[str, str] = {}
        for variable in self.container.get("env", []):
            source = variable.get("valueFrom")
            value = fields[source["fieldRef"]["fieldPath"]] if source else self._expand(variable["value"])
            self.env[variable["name"]] = value
        self.command = [binary(), *map(self._expand, self.container["args"])]

    def stop_hook(self) -> list[str]:
        """Return the command of the preStop hook, in which Kubernetes expands no variables."""
        program, *arguments = self.container["lifecycle"]["preStop"]["exec"]["command"]
        assert program == "cribwork"
        return [binary(), *arguments]

    def _mount(self, volume: Any, release: Release, secrets: Path) -> None:
        target = Path(self._expand(self._mounts[volume["name"]]))
        target.mkdir(parents=True, exist_ok=True)
        if "configMap" in volume:
            for name, text in release.one("ConfigMap", volume["configMap"]["name"])["data"].items():
                (target / name).write_text(text)
        for source in volume.get("projected", {}).get("sources", []):
            for item in source["secret"]["items"]:
                shutil.copy(secrets / source["secret"]["name"] / item["key"], target / item["path"])

    def _expand(self, text: str) -> str:
        flag, equals, value = re.sub(r"\$\((\w+)\)", lambda match: self.env[match[1]], text).rpartition("=")
        if value.startswith("/"):
            assert any(map(Path(value).is_relative_to, self._mounts.values())), f"{value} is on no volume"
            value = f"{self._root}{value}"
        return flag + equals + value
