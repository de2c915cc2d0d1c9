"""The Helm chart, without Kubernetes."""

import sys
import tomllib
from pathlib import Path

import pytest
import yaml

from packages.chart import CHART, DOMAIN, Pod, Release, Values, create_issuer_secrets, create_secrets, helm
from packages.commands import ROOT, ROOT_PATH, UNSHARE, nightly, output

CERT_MANAGER = {"issuerRef": {"name": "nodes"}, "usersCaSecretName": "users"}
VARIANTS: dict[str, Values] = {
    "default": {},
    "secret": {"tls": {"secretName": "certs", "mode": "accept"}, "console": {"mode": "off"}, "listenHost": "[::]"},
    "everything": {
        "replicas": 5,
        "image": {"tag": "1", "pullSecrets": [{"name": "registry"}]},
        "storage": {"className": "fast"},
        "tls": {"certManager": CERT_MANAGER},
        "console": {"mode": "open", "hosts": ["a.example.net", "b.example.net"]},
        "encryption": {"secretName": "keys", "key": "second", "oldKey": "first"},
        "etcd": {"enabled": True},
        "podMonitor": {"enabled": True, "labels": {"release": "prometheus"}, "endpoint": {"scheme": "https"}},
        "config": '[log]\nlevel = "debug"\n',
        "extraArgs": ["--workers=3"],
        "extraEnv": [{"name": "CRIBWORK_REBUILD_DAMAGED", "value": "true"}],
        "antiAffinity": "required",
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "database", "operator": "Exists"}],
        "priorityClassName": "high",
        "podAnnotations": {"team": "storage"},
    },
}


def test_lint_and_schemas(tmp_path: Path) -> None:
    objects = []
    for values in [*VARIANTS.values(), {"replicas": 1, "init": {"enabled": False}}]:
        helm("lint", "--strict", values=values)
        # The validator has no schemas of custom resources.
        objects += [it for it in Release(values).objects if it["kind"] not in ("Certificate", "PodMonitor")]
    distinct = {yaml.safe_dump(it) for it in objects}
    (tmp_path / "all.yaml").write_text("---\n".join(distinct))
    report = output("kubernetes-validate", "--strict", "--kubernetes-version=1.34", tmp_path / "all.yaml")
    assert report.count("passed") == len(distinct), report


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"replicas": 0}, "replicas"),
        ({"tls": {"enabled": True}}, "enabled"),
        ({"tls": {"secretName": "certs", "certManager": CERT_MANAGER}}, "not both"),
        ({"tls": {"certManager": {"issuerRef": {"name": "nodes"}}}}, "needs usersCaSecretName"),
        ({"tls": {"certManager": {"usersCaSecretName": "users"}}}, "needs issuerRef"),
        ({"tls": {"certManager": {"nodesCaSecretName": "nodes"}}}, "needs issuerRef"),
        ({"tls": {"certManager": {**CERT_MANAGER, "nodesCaKey": "tls.key"}}}, "nodesCaKey"),
    ],
)
def test_bad_values_are_refused(values: Values, message: str) -> None:
    assert message in helm("template", "db", values=values, status=1)


def test_the_chart_has_the_version_of_the_program() -> None:
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == version


def test_a_first_install_needs_no_ready_node() -> None:
    release = Release({})
    nodes = release.one("StatefulSet")["spec"]
    names = release.one("Service", nodes["serviceName"])["spec"]
    assert DOMAIN.startswith(f"{nodes['serviceName']}.")
    assert nodes["podManagementPolicy"] == "Parallel"
    assert (names["clusterIP"], names["publishNotReadyAddresses"]) == ("None", True)
    assert "helm.sh/hook" not in release.one("Job")["metadata"].get("annotations", {})
    for selector in names["selector"], release.one("PodDisruptionBudget")["spec"]["selector"]["matchLabels"]:
        assert selector.items() <= release.template("StatefulSet")["metadata"]["labels"].items()
        assert not selector.items() <= release.template("Job")["metadata"]["labels"].items()


def test_upgrades_restart_nodes_only_if_needed_and_change_no_immutable_field() -> None:
    before, after = Release({}), Release({"image": {"tag": "next"}})
    assert Release({"replicas": 5}).template("StatefulSet") == before.template("StatefulSet")
    assert Release({"config": "workers = 2"}).template("StatefulSet") != before.template("StatefulSet")
    assert after.one("Job")["metadata"]["name"] != before.one("Job")["metadata"]["name"]
    for field in "selector", "serviceName", "volumeClaimTemplates":
        assert after.one("StatefulSet")["spec"][field] == before.one("StatefulSet")["spec"][field]


@pytest.mark.parametrize("variant", VARIANTS)
def test_the_binary_accepts_the_commands(variant: str, tmp_path: Path) -> None:
    release = Release(VARIANTS[variant])
    hosts = release.one("Certificate")["spec"]["dnsNames"] if variant == "everything" else [f"*.{DOMAIN}"]
    create_secrets(tmp_path, *hosts)
    node = Pod(release, "StatefulSet", "db-cribwork-1", tmp_path)
    config = tomllib.loads(output(*node.command, "--print-config", env=node.env))
    assert config["advertise"] == f"db-cribwork-1.{DOMAIN}:20160"
    assert config["join"] == [f"db-cribwork-{index}.{DOMAIN}:20160" for index in range(3)]
    if variant != "default":
        output(node.command[0], "cert", "check", f"--host=db-cribwork-1.{DOMAIN}", env=node.env)
    if variant == "everything":
        assert (config["log"]["level"], config["workers"], config["rebuild-damaged"]) == ("debug", 3, True)
        keys = [Path(config["encryption"][name]).read_text()[0] for name in ("old-key-file", "key-file")]
        assert keys == ["1", "2"]
        assert config["etcd"]["advertise"] == f"db-cribwork-1.{DOMAIN}:2379"
    # An unknown flag before --help is an error.
    output(*Pod(release, "Job", "init", tmp_path).command, "--help")
    output(*node.stop_hook(), "--help")


@pytest.mark.parametrize(
    ("values", "wait"), [({}, 3600), ({"stopWaitSeconds": 90}, 90), ({"stopWaitSeconds": 0}, 0), ({"replicas": 1}, 0)]
)
def test_a_node_has_time_to_stop_after_its_hook(values: Values, wait: int) -> None:
    pod = Release(values).template("StatefulSet")["spec"]
    (container,) = pod["containers"]
    assert pod["terminationGracePeriodSeconds"] == wait + 60
    if wait:
        assert {f"--timeout={wait}s", "--min-uptime=35s"} <= set(container["lifecycle"]["preStop"]["exec"]["command"])
    else:
        assert "lifecycle" not in container


@pytest.mark.parametrize("is_safe", [False, True])
def test_two_issuers_under_one_root_can_be_kept_apart(is_safe: bool, tmp_path: Path) -> None:
    create_issuer_secrets(tmp_path, f"*.{DOMAIN}")
    safe = {"nodesCaSecretName": "nodes", "usersCaKey": "tls.crt"} if is_safe else {}
    values = {"tls": {"certManager": {**CERT_MANAGER, **safe}}}
    node = Pod(Release(values), "StatefulSet", "db-cribwork-1", tmp_path)
    checked = output(node.command[0], "cert", "check", f"--host=db-cribwork-1.{DOMAIN}", env=node.env)
    assert ("can issue a node's certificate" not in checked) == is_safe
    notes = helm("install", "--dry-run=client", "db", values=values)
    assert ("set tls.certManager.nodesCaSecretName" not in notes) == is_safe


@nightly
@pytest.mark.parametrize("secret", ["", "certs"], ids=["plaintext", "tls"])
def test_nodes_return_under_their_names_at_new_addresses(secret: str, tmp_path: Path) -> None:
    (tmp_path / "hosts").write_text("127.0.0.1 localhost\n")
    (tmp_path / "nsswitch.conf").write_text("hosts: files\n")
    prepare = 'ip link set lo up; for file in hosts nsswitch.conf; do mount -n --bind $file /etc/$file; done; exec "$@"'
    private = [*UNSHARE, "--net", "--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-ec", prepare, "sh"]
    output(*private, sys.executable, "-m", "packages.rollout", secret, cwd=tmp_path, env=ROOT_PATH, timeout=900)
