"""Kubernetes moves from etcd to Cribwork and back by snapshot files, with the certificates that kubeadm has made."""

import json
import shutil
from pathlib import Path
from typing import Any

from etcd.apiserver import ApiServer, running_apiserver
from harness.cluster import Cluster, CommandFailed, started
from harness.etcd import CURRENT_ETCDCTL, Endpoints, Etcdctl, Gateway, encode, running_etcd
from harness.ports import free_address
from harness.process import run
from harness.wait import wait_for

KINDS = "namespaces,configmaps,secrets,services,deployments,customresourcedefinitions,widgets"
WIDGETS = {
    "group": "example.test",
    "scope": "Namespaced",
    "names": {"kind": "Widget", "plural": "widgets"},
    "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}],
}


def kubeadm_certificates(directory: Path) -> Path:
    """Return kubeadm's `pki/etcd`, with a copy of kube-apiserver's client certificate where `Endpoints` expects it."""
    pki, config = directory / "pki", directory / "kubeadm.yaml"
    # Without these, kubeadm asks the internet for a version, and looks for a container runtime and a default route.
    version = run(["kubeadm", "version", "--output=short"], directory / "kubeadm.log").strip()
    node = {"name": "control", "criSocket": f"unix://{directory}/unused.sock"}
    documents: list[dict[str, object]] = [
        {"kind": "ClusterConfiguration", "kubernetesVersion": version, "certificatesDir": str(pki)},
        {"kind": "InitConfiguration", "nodeRegistration": node, "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"}},
    ]
    config.write_text("\n---\n".join(json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4", **it}) for it in documents))
    for name in ("etcd-ca", "etcd-server", "apiserver-etcd-client"):
        run(["kubeadm", "init", "phase", "certs", name, "--config", config], directory / "kubeadm.log")
    for suffix in ("crt", "key"):
        shutil.copy(pki / f"apiserver-etcd-client.{suffix}", pki / f"etcd/user.root.{suffix}")
    return pki / "etcd"


def create(server: ApiServer, version: str, kind: str, name: str, **fields: object) -> None:
    manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}
    server.kubectl("create", "--validate=false", "--filename=-", stdin=manifest)


def wait_for_widgets(server: ApiServer) -> None:
    def are_served() -> bool:
        try:
            return "widgets" in server.kubectl("api-resources", "--api-group=example.test")
        except CommandFailed:
            return False

    wait_for("kubectl to discover the custom resource", are_served, interval=0.5)


def add_objects(server: ApiServer, name: str) -> None:
    create(server, "v1", "ConfigMap", name, data={"text": name * 20_000})
    create(server, "v1", "Secret", name, stringData={"password": name})
    create(server, "v1", "Service", name, spec={"ports": [{"port": 80}]})
    create(server, "example.test/v1", "Widget", name)
    server.kubectl("create", "deployment", name, "--image=example.test/none")


def objects(server: ApiServer) -> dict[str, Any]:
    """Return the test's objects by their uids, with their resource versions."""
    wait_for_widgets(server)
    listed = server.kubectl("get", KINDS, "--field-selector=metadata.name!=kubernetes", "--output=json")
    return {item["metadata"]["uid"]: item for item in json.loads(listed)["items"]}


def stored(etcd: Endpoints) -> list[Any]:
    """Return every stored object, apart from those that expire."""
    pairs = Gateway(etcd).call("kv/range", key=encode("\0"), range_end=encode("\0"))["kvs"]
    return [pair for pair in pairs if "lease" not in pair]


def save(etcd: Endpoints, file: Path) -> list[Any]:
    """Save a snapshot, and return the objects in it. A write of a killed kube-apiserver may still be in flight."""
    while True:
        before = stored(etcd)
        Etcdctl(etcd, binary=CURRENT_ETCDCTL)("snapshot", "save", file)
        if stored(etcd) == before:
            return before


def test_kubernetes_moves_in_and_out_with_every_object(tmp_path: Path) -> None:
    certs, file = kubeadm_certificates(tmp_path), tmp_path / "snapshot.db"
    tls = [f"cert-file={certs}/server.crt", f"key-file={certs}/server.key", f"trusted-ca-file={certs}/ca.crt"]
    tls += ["client-cert-auth"]
    first, second, third = homes = [tmp_path / name for name in ("before", "cribwork", "after")]
    for home in homes:
        home.mkdir()

    with running_etcd(first, [f"--{flag}" for flag in tls], certs=certs) as etcd:
        with running_apiserver(first, etcd) as server:
            wait_for("the system's namespaces", lambda: len(server.get("/api/v1/namespaces")["items"]) == 4)
            create(server, "apiextensions.k8s.io/v1", "CustomResourceDefinition", "widgets.example.test", spec=WIDGETS)
            wait_for_widgets(server)
            add_objects(server, "on-etcd")
            expected = objects(server)
        pairs = save(etcd, file)
    assert len(pairs) > len(expected) >= 10

    port = Endpoints((free_address(),), certs)
    flags = [f"--etcd-{flag}" for flag in [f"listen={port.addresses[0]}", *tls]]
    with started(Cluster(second, stores=[1]), flags=flags) as cluster:
        cluster.ask("etcd", "import", file)
        assert stored(port) == pairs
        with running_apiserver(second, port) as server:
            assert objects(server) == expected
            add_objects(server, "on-cribwork")
            server.kubectl("label", "configmap", "on-etcd", "moved=yes")
            server.kubectl("delete", "secret", "on-etcd")
            expected = objects(server)
        pairs = save(port, file)

    with running_etcd(third, [f"--{flag}" for flag in tls], snapshot=file, certs=certs) as etcd:
        assert stored(etcd) == pairs
        with running_apiserver(third, etcd) as server:
            assert objects(server) == expected
            server.kubectl("label", "configmap", "on-cribwork", "moved=yes")
