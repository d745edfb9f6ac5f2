"""A clean Debian system, booted with its own systemd."""

import signal
import subprocess
import tempfile
from pathlib import Path

from lab import PACKAGES, PATH, Network, child_named, debian, eventually, run


class Machine:
    def __init__(self, folder, suite):
        self.network = Network()
        self.address = self.network.address
        self.root = folder / self.network.name
        run(f"""mkdir {self.root}; tar -xf {debian(suite, "amd64", systemd=True)} -C {self.root}
            echo 'nameserver 127.0.0.1' >{self.root}/etc/resolv.conf""")

    def boot(self):
        own = Path("/proc/self/cgroup").read_text().split("0::")[-1].strip()
        self.cgroup = tempfile.mkdtemp(prefix="spanmq-check-", dir=f"/sys/fs/cgroup{own}")
        self.process = subprocess.Popen(
            f"""echo $$ >{self.cgroup}/cgroup.procs
            exec systemd-nspawn --quiet --boot --directory={self.root} --register=no --keep-unit \
              --console=passive --link-journal=no --resolv-conf=off --bind-ro={PACKAGES}:/mnt \
              --network-namespace-path={self.network.path}""",
            shell=True,
        )
        self.init = eventually(lambda: child_named(self.process, "systemd"), 30)
        eventually(lambda: self("systemctl is-active multi-user.target"))

    def halt(self):
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(120)
        eventually(lambda: run(f"find {self.cgroup} -type d -delete"))

    def __call__(self, script, **options):
        """Runs a script as root, in the folder of the packages."""
        enter = f"nsenter -t {self.init} -m -u -i -n -p env -i -C /mnt HOME=/root PATH={PATH}"
        return run([*enter.split(), "bash", "-euo", "pipefail", "-c", script], **options)

    def service(self, property):
        return self(f"systemctl show spanmq --value --property={property}")

    def journal(self):
        return self("journalctl -u spanmq -o cat")

    def until_serving(self):
        eventually(lambda: "serves" in self.service("StatusText"))
