import functools
import json
import os
from types import SimpleNamespace

import pytest

if os.getppid() != 1 or "PACKAGES" not in os.environ:
    raise pytest.UsageError("these checks change mounts and networks; start them with deploy/check/run")

from lab import GATEWAY, ONLINE, PACKAGES, REPOSITORY, debian, emulate_arm64, run
from machine import Machine


@pytest.fixture(scope="session", autouse=True)
def bridge():
    run(f"""mkdir -p /run/netns; mount -t tmpfs none /run/netns
        ip link set lo up
        ip link add bridge0 address 02:00:00:00:00:01 up type bridge
        ip address add {GATEWAY}/24 dev bridge0""")


@pytest.fixture(scope="session")
def cgroup2():
    """Hides the cgroup v1 hierarchies on a host that has both v1 and v2."""
    run("[ ! -d /sys/fs/cgroup/unified ] || mount --bind /sys/fs/cgroup/unified /sys/fs/cgroup")


@pytest.fixture
def boot(tmp_path, cgroup2):
    machines = []

    def boot(suite="bookworm"):
        machines.append(Machine(tmp_path, suite))
        machines[-1].boot()
        return machines[-1]

    yield boot
    for machine in machines:
        try:
            print(machine.journal()[-5000:])
        finally:
            machine.halt()
            run(f"rm -rf --one-file-system {machine.root}")


@pytest.fixture(scope="session")
def images(tmp_path_factory):
    """Builds the Dockerfile, with a root file system from mmdebstrap in place of its base image."""
    folder = tmp_path_factory.mktemp("images")
    run(f"""mount -t tmpfs none {folder}; cd {folder}; mkdir -p context/target/dist
        cp -r {REPOSITORY}/deploy {REPOSITORY}/.dockerignore context
        cp {PACKAGES}/*.deb context/target/dist""")
    dockerfile = folder / "context/deploy/docker/Dockerfile"
    base = dockerfile.read_text().split("\nFROM ")[1].split()[0]

    @functools.cache
    def build(arch):
        if arch == "arm64":
            emulate_arm64()
        buildah = f"buildah --storage-driver vfs --root {folder}/{arch} --runroot {folder}/run-{arch}"
        run(f"""{buildah} from --name base scratch
            {buildah} add base {debian("bookworm", arch)} /
            {buildah} config --arch {arch} base
            {buildah} commit --rm base {base}
            {ONLINE} {buildah} build --isolation chroot --format docker --pull-never --arch {arch} \
              -f {dockerfile} -t spanmq {folder}/context
            {buildah} from --pull-never --name node "$({buildah} images -q spanmq)" """)
        image = json.loads(run(f"{buildah} inspect node"))["Docker"]
        assert image["architecture"] == arch
        return SimpleNamespace(buildah=buildah, config=image["config"], root=run(f"{buildah} mount node"))

    return build
