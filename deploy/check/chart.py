"""Renders the chart, and runs its pods from the image the way a kubelet would."""

import base64
import json
import os
import signal
import subprocess
import urllib.request

import yaml
from lab import GATEWAY, PATH, REPOSITORY, Network, child_named, eventually, run

CHART = REPOSITORY / "deploy/helm/spanmq"


def template(values, release="mq", **options):
    values = json.dumps({"image": {"repository": "spanmq"}, **values})
    return run(f"helm template {release} {CHART} --namespace iot --values -", input=values, **options)


def render(**values):
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in yaml.safe_load_all(template(values))}


class Release:
    """A simulated Helm release: its objects, its pods, and DNS for the headless service."""

    def __init__(self, objects, image, folder):
        self.objects, self.image, self.folder = objects, image, folder
        self.spec = objects["StatefulSet/mq-spanmq"]["spec"]
        self.pods = [Pod(self, f"mq-spanmq-{number}") for number in range(self.spec["replicas"])]
        (folder / "resolv.conf").write_text(f"nameserver {GATEWAY}\nsearch iot.svc.cluster.local\noptions ndots:5\n")
        (folder / "names").mkdir()
        self.dns = subprocess.Popen(
            f"""dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/cluster.local/
            --hostsdir={folder}/names --listen-address={GATEWAY} --bind-interfaces""".split(),
            stderr=subprocess.DEVNULL,
        )
        eventually(lambda: run("ss -Hlun 'sport = 53'") != "")

    def publish_names(self):
        assert self.objects[f"Service/{self.spec['serviceName']}"]["spec"]["publishNotReadyAddresses"]
        (self.folder / "names/pods").write_text("".join(f"{pod.address} {pod.host}\n" for pod in self.pods))
        self.dns.send_signal(signal.SIGHUP)

    def secret(self, name, key):
        return base64.b64decode(self.objects[f"Secret/{name}"]["data"][key]).decode()

    def files(self, volume):
        if "configMap" in volume:
            return self.objects[f"ConfigMap/{volume['configMap']['name']}"]["data"]
        if "secret" in volume:
            name = volume["secret"]["secretName"]
            keys = [item["key"] for item in volume["secret"].get("items", [])]
            return {key: self.secret(name, key) for key in keys or self.objects[f"Secret/{name}"]["data"]}
        return {}

    def until_healthy(self):
        for pod in self.pods:
            eventually(lambda: pod.probe("readinessProbe"))
        status = self.pods[0].exec("spanmq cluster status --wait healthy --timeout 90s")
        assert all(pod.host in status for pod in self.pods), status


class Pod:
    def __init__(self, release, name):
        self.release, self.name, self.folder = release, name, release.folder / name
        self.host = f"{name}.{release.spec['serviceName']}.iot.svc.cluster.local"
        self.spec = release.spec["template"]["spec"]
        (self.container,) = self.spec["containers"]

    def start(self, network=None):
        self.network = network or Network()
        self.address = self.network.address
        for volume in self.spec["volumes"]:
            folder = self.folder / volume["name"]
            run(f"rm -rf {folder}; mkdir -p -m 777 {folder}")
            for name, text in self.release.files(volume).items():
                (folder / name).write_text(text)
        # Some storage drivers apply fsGroup to every file at every mount.
        run(f"""cd {self.folder}; mkdir -p data/lost+found
            chgrp -R {self.spec["securityContext"]["fsGroup"]} data; chmod -R g+rwX data""")
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n{self.address} {self.host}\n")
        with open(self.folder / "log", "a") as log:
            self.process = subprocess.Popen(self.inside() + self.container["command"], stdout=log, stderr=log)

    def inside(self):
        words = f"""nsenter --net={self.network.path} bwrap --unshare-pid --as-pid-1
            --ro-bind {self.release.image.root} / --proc /proc --dev /dev --tmpfs /run --dir /run/spanmq
            --ro-bind {self.release.folder}/resolv.conf /etc/resolv.conf --ro-bind {self.folder}/hosts /etc/hosts
            --chdir {self.release.image.config["WorkingDir"]} --clearenv --setenv PATH {PATH}""".split()
        for mount in self.container["volumeMounts"]:
            words += ["--ro-bind" if mount.get("readOnly") else "--bind", self.folder / mount["name"], mount["mountPath"]]
        for variable in self.container["env"]:
            words += ["--setenv", variable["name"], self.value(variable)]
        user = "setpriv --reuid={runAsUser} --regid={runAsGroup} --clear-groups --inh-caps=-all --no-new-privs"
        return words + user.format(**self.spec["securityContext"]).split()

    def value(self, variable):
        match variable:
            case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                return self.name
            case {"valueFrom": {"secretKeyRef": reference}}:
                return self.release.secret(**reference)
        return variable["value"]

    def exec(self, script, **options):
        return run(self.inside() + ["sh", "-ec", script], **options)

    def get(self, port, path, **headers):
        (number,) = (each["containerPort"] for each in self.container["ports"] if each["name"] == port)
        request = urllib.request.Request(f"http://{self.address}:{number}{path}", headers=headers)
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return direct.open(request, timeout=10).read().decode()

    def probe(self, name):
        return self.get(**self.container[name]["httpGet"])

    def log(self):
        return (self.folder / "log").read_text()

    def delete(self):
        run(self.inside() + self.container["lifecycle"]["preStop"]["exec"]["command"])
        os.kill(child_named(self.process, "spanmq"), signal.SIGTERM)
        assert self.process.wait(self.spec["terminationGracePeriodSeconds"]) == 0
        self.network.unplug()

    def kill(self):
        if self.process.poll() is None:
            os.kill(eventually(lambda: child_named(self.process, "spanmq")), signal.SIGKILL)
            self.process.wait()
