"""Helpers to run commands, build clean Debian root file systems and set up a private network."""

import itertools
import os
import subprocess
import time
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
PACKAGES = Path(os.environ["PACKAGES"])
CACHE = REPOSITORY / "target/package-check"
ONLINE = "nsenter --net=/proc/1/fd/9"
GATEWAY = "10.77.0.1"
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
_numbers = itertools.count(2)


def run(command, fails=False, input=""):
    """Runs a script or an argument list. Returns its stdout, or its stderr if `fails` is set."""
    words = ["bash", "-euo", "pipefail", "-c", command] if isinstance(command, str) else command
    done = subprocess.run(words, input=input, capture_output=True, text=True, timeout=1800)
    assert bool(done.returncode) == fails, f"{command}: exit {done.returncode}\n{done.stdout}{done.stderr}"
    return (done.stderr if fails else done.stdout).strip()


def eventually(probe, seconds=90):
    """Waits until `probe` neither fails nor returns False."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            result = probe()
            assert result is not False, f"still false after {seconds} s"
            return result
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.3)


def debian(suite, arch, systemd=False):
    """Returns a tar file of a clean Debian root file system, cached between runs."""
    tar = CACHE / f"{suite}-{arch}{'-systemd' * systemd}.tar"
    if not tar.exists():
        include = "--include=systemd,systemd-sysv,dbus,iproute2,rpm,libnss-myhostname" * systemd
        run(f"""mkdir -p {CACHE}
            {ONLINE} mmdebstrap --variant=minbase --skip=check/qemu --arch={arch} {include} {suite} >{tar}.part
            mv {tar}.part {tar}""")
    return tar


def emulate_arm64():
    """Lets the kernel start arm64 programs in qemu-user, for as long as binfmt_misc is mounted."""
    run("""binfmt=/proc/sys/fs/binfmt_misc
        [ -e $binfmt/register ] || mount -t binfmt_misc none $binfmt
        [ -e $binfmt/qemu-aarch64 ] || cat /usr/lib/binfmt.d/qemu-aarch64.conf >$binfmt/register""")


class Network:
    """A network namespace on the bridge, with an IP address that has not been used before."""

    def __init__(self):
        number = next(_numbers)
        self.name, self.address = f"host{number}", f"10.77.0.{number}"
        self.path = f"/run/netns/{self.name}"
        run(f"""ip netns add {self.name}
            ip link add {self.name} up master bridge0 type veth peer name eth0 netns {self.name}
            ip -n {self.name} address add {self.address}/24 dev eth0
            ip -n {self.name} link set eth0 up
            ip -n {self.name} link set lo up""")

    def unplug(self):
        run(f"ip link delete {self.name}")


def child_named(process, name):
    """The PID of the first descendant of `process` that runs the program `name`."""
    pids = [process.pid]
    for pid in pids:
        if Path(f"/proc/{pid}/comm").read_text().strip() == name:
            return pid
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            pids += map(int, children.read_text().split())
    raise AssertionError(f"{name} is not running")


def documented(page, heading):
    """The first shell code block under `heading` in a page of docs/."""
    section = (REPOSITORY / "docs" / page).read_text().split(f"# {heading}\n")[1]
    return section.split("```sh\n")[1].split("```")[0]
