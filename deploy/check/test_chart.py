"""Tests the objects that the Helm chart renders, and installs them on a Kubernetes API server."""

import json
import ssl
import subprocess
import tomllib
import urllib.request

import kubernetes_validate
import pytest
import yaml
from chart import CHART, render, template
from lab import GATEWAY, REPOSITORY, eventually, run

INGRESS = {"enabled": True, "host": "ops.example", "path": "/mq", "className": "web", "tlsSecretName": "ui"}
EVERYTHING = {
    "replicas": 5,
    "existingSecret": "ours",
    "files": {"acl.conf": "{allow, all}.\n"},
    "tls": {"secretName": "tls"},
    "service": {"type": "LoadBalancer", "plaintext": False},
    "ingress": INGRESS,
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "persistence": {"storageClass": "fast"},
    "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
    "podAnnotations": {"team": "iot"},
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
    "extraVolumes": [{"name": "ca", "secret": {"secretName": "ca"}}],
    "extraVolumeMounts": [{"name": "ca", "mountPath": "/run/ca"}],
}
# kubernetes-validate has no schemas for these kinds.
CUSTOM_RESOURCES = "ServiceMonitor", "Middleware"


@pytest.mark.parametrize("version", ["1.25", "1.37"])
@pytest.mark.parametrize("values", [{}, EVERYTHING, {"ingress": {**INGRESS, "controller": "traefik"}}])
def test_rendered_objects_match_the_kubernetes_schemas(values, version):
    for item in render(**values).values():
        if item["kind"] not in CUSTOM_RESOURCES:
            kubernetes_validate.validate(item, version, strict=True)


def test_chart_passes_lint_and_has_the_workspace_version():
    run(f"helm lint --strict {CHART} --set image.repository=spanmq")
    version = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == version


def test_new_settings_restart_the_pods_and_scaling_does_not():
    def pod(**values):
        return render(**values)["StatefulSet/mq-spanmq"]["spec"]["template"]

    assert pod() == pod(replicas=5)
    assert pod() != pod(config="durability = local_fsync")
    assert pod(files={"acl.conf": "{allow, all}."}) != pod(files={"acl.conf": "{deny, all}."})


@pytest.mark.parametrize(
    "values, release, named",
    [
        ({"image": {}}, "mq", "set image.repository"),
        ({"replicas": 0}, "mq", "replicas"),
        ({"replicaCount": 3}, "mq", "replicaCount"),
        ({"ingress": {"enabled": True}}, "mq", "ingress.host"),
        ({"ingress": {"path": "mq"}}, "mq", "ingress/path"),
        ({"service": {"plaintext": False}}, "mq", "tls.secretName"),
        ({"files": {"spanmq.conf": ""}}, "mq", "put settings into config"),
        ({}, "m" * 46, "at most 45"),
        ({}, "mq --is-upgrade", "existingSecret"),
    ],
)
def test_invalid_chart_values_fail_with_a_helpful_error(values, release, named):
    assert named in template(values, release, fails=True)


@pytest.fixture
def api_server(tmp_path):
    """A Kubernetes API server without nodes. Yields the helm command and an HTTP call function."""
    run(f"cd {tmp_path}; openssl genrsa -out key; echo check,admin,1,system:masters >tokens")
    commands = [
        "etcd --log-level error",
        f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --token-auth-file=tokens
        --advertise-address={GATEWAY} --service-cluster-ip-range=10.78.0.0/24 --service-account-issuer=check
        --service-account-key-file=key --service-account-signing-key-file=key""",
    ]
    with open(tmp_path / "log", "w") as log:
        servers = [subprocess.Popen(command.split(), cwd=tmp_path, stderr=log) for command in commands]
    address, ca = f"https://{GATEWAY}:6443", tmp_path / "apiserver.crt"

    def call(path, body=None):
        headers = {"Authorization": "Bearer check", "Content-Type": "application/json"}
        request = urllib.request.Request(address + path, body and json.dumps(body).encode(), headers)
        return urllib.request.urlopen(request, context=ssl.create_default_context(cafile=ca)).read()

    try:
        eventually(lambda: call("/readyz"), 180)
        yield f"KUBECONFIG={tmp_path}/none helm --kube-apiserver {address} --kube-ca-file {ca} --kube-token check", call
    finally:
        for server in servers:
            server.kill()
            server.wait()


@pytest.mark.full
def test_generated_secret_survives_upgrade_and_reinstallation(api_server, tmp_path):
    helm, call = api_server
    restricted = {"pod-security.kubernetes.io/warn": "restricted"}
    call("/api/v1/namespaces", {"metadata": {"name": "iot", "labels": restricted}})

    def install(chart, **values):
        command = f"{helm} upgrade --install -n iot mq {chart} --set image.repository=spanmq -f - 2>&1"
        assert "PodSecurity" not in run(command, input=json.dumps(values))
        return json.loads(call("/api/v1/namespaces/iot/secrets/mq-spanmq"))["data"]

    secret = install(CHART)
    run(f"helm package {CHART} --version 99.0.0 --app-version 99.0.0 --destination {tmp_path}")
    assert install(tmp_path / "spanmq-99.0.0.tgz", replicas=5, ingress=INGRESS, tls={"secretName": "tls"}) == secret
    run(f"{helm} uninstall -n iot mq")
    assert install(CHART) == secret
