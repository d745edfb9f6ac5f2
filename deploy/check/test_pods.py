"""Runs the chart's pods in network namespaces. Restarted pods keep their names but change IP."""

import base64
import time

import pytest
from chart import Pod, Release, render
from lab import eventually, run
from load import Load

VALUES = {
    "config": "allow_anonymous = true\nauthorization.sources = [{ type = file, path = acl.conf }]",
    "files": {"acl.conf": '{allow, all, all, ["#"]}.'},
    "tls": {"secretName": "tls"},
    "serviceMonitor": {"enabled": True},
}


def make_certificate(folder):
    run(f"""cd {folder}; openssl req -x509 -newkey ed25519 -nodes -keyout tls.key -out tls.crt -subj /CN=mq \
        -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:false""")


@pytest.fixture
def release(request, images, tmp_path):
    objects = render(**VALUES, replicas=getattr(request, "param", 3))
    make_certificate(tmp_path)
    objects["Secret/tls"] = {"data": {key: run(f"base64 {tmp_path}/{key}") for key in ("tls.crt", "tls.key")}}
    release = Release(objects, images("amd64"), tmp_path)
    try:
        for pod in release.pods:
            pod.start()
        # DNS records appear only after the pods start. Until then the pods are live, but not ready.
        for probe in "startupProbe", "livenessProbe":
            eventually(lambda: pod.probe(probe), 30)
        release.publish_names()
        release.until_healthy()
        yield release
    finally:
        release.dns.kill()
        release.dns.wait()
        for pod in release.pods:
            pod.kill()
            print(f"== {pod.name}\n{pod.log()[-4000:]}")


def test_secrets_work_for_tls_renewal_metrics_and_admin_login(release):
    pod = release.pods[1]
    publish = "spanmq pub --host localhost --cafile /run/spanmq/tls/tls.crt -q 1 -t a -m b"
    pod.exec(publish)
    make_certificate(release.folder)
    run(f"cp {release.folder}/tls.key {release.folder}/tls.crt {pod.folder}/tls")
    eventually(lambda: pod.exec(publish))
    pod.exec(f"""unset SPANMQ_API_KEY SPANMQ_API_SECRET
        spanmq cluster status --user admin --password {release.secret("mq-spanmq", "admin-password")}""")
    (endpoint,) = release.objects["ServiceMonitor/mq-spanmq"]["spec"]["endpoints"]
    login = ":".join(release.secret(**endpoint["basicAuth"][part]) for part in ("username", "password"))
    basic = "Basic " + base64.b64encode(login.encode()).decode()
    assert "spanmq_" in pod.get(endpoint["port"], endpoint["path"], Authorization=basic)


@pytest.mark.parametrize("addresses", ["new", "swapped"])
def test_cluster_recovers_when_all_pods_restart_at_other_addresses(release, addresses):
    pods = release.pods
    pods[0].exec("spanmq pub -q 1 -r -t retained -m kept")
    with Load(pods) as load:
        for pod in pods:
            pod.kill()
        for pod, network in zip(pods, [pod.network for pod in pods[1:] + pods[:1]]):
            if addresses == "new":
                pod.network.unplug()
            pod.start(network if addresses == "swapped" else None)
        # Until the records are updated, DNS resolves to dead addresses or to the wrong member.
        for pod in pods:
            eventually(lambda: pod.probe("livenessProbe"))
        time.sleep(3)
        release.publish_names()
        release.until_healthy()
        load.flows()
    assert pods[2].exec("spanmq sub -t retained -C 1 -W 20s") == "kept"


def test_killed_pod_rejoins_from_a_new_address(release):
    with Load(release.pods) as load:
        pod = release.pods[1]
        # Unplug before killing, so that the peers do not see their connections close.
        pod.network.unplug()
        pod.kill()
        pod.start()
        release.publish_names()
        release.until_healthy()
        load.flows()


def test_a_rolling_update_that_waits_only_for_readiness_loses_nothing(release):
    with Load(release.pods) as load:
        for pod in reversed(release.pods):
            pod.delete()
            pod.start()
            release.publish_names()
            eventually(lambda: pod.probe("readinessProbe"))
        release.until_healthy()
        load.flows()


@pytest.mark.full
def test_first_pod_with_a_lost_volume_does_not_bootstrap_a_second_cluster(release):
    first, second, _ = release.pods
    with Load(release.pods) as load:
        first.kill()
        run(f"rm -r {first.folder}/data {first.folder}/log")
        first.start()
        release.publish_names()
        eventually(lambda: "cluster remove" in first.log(), 30)
        with pytest.raises(OSError):
            first.probe("readinessProbe")
        second.exec(f"spanmq cluster remove spanmq@{first.host} --yes --timeout 60s")
        first.kill()
        first.start(first.network)
        release.until_healthy()
        load.flows()


@pytest.mark.full
@pytest.mark.parametrize("release", [1], indirect=True)
def test_cluster_scales_from_one_pod_to_four_and_back_to_three(release):
    pods = release.pods
    pods[0].delete()
    pods[0].start()
    release.objects["ConfigMap/mq-spanmq"] = render(**VALUES, replicas=4)["ConfigMap/mq-spanmq"]
    for number in 1, 2, 3:
        pods.append(Pod(release, f"mq-spanmq-{number}"))
        pods[-1].start()
    release.publish_names()
    release.until_healthy()
    with Load(list(pods)) as load:
        last = pods.pop()
        last.delete()
        pods[0].exec(f"spanmq cluster remove spanmq@{last.host} --yes --timeout 60s")
        release.until_healthy()
        load.flows()
