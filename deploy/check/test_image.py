"""Runs the container image with its own entry point, user and health check."""

import os
import signal
import subprocess

import pytest
from lab import PATH, REPOSITORY, Network, child_named, eventually, run


@pytest.mark.parametrize(
    "arch, user", [("amd64", None), ("amd64", 1000650000), pytest.param("arm64", None, marks=pytest.mark.full)]
)
def test_image_runs_as_non_root_and_keeps_data_across_restarts(images, tmp_path, arch, user):
    image, network = images(arch), Network()
    # Imitate Docker, which gives a new volume the owner and mode of the folder in the image.
    run(f"cp -a {image.root}/var/lib/spanmq {tmp_path}/volume")
    inside = f"""env -i PATH={PATH} nsenter --net={network.path} {image.buildah} run --isolation chroot
        {f"--user {user}:0" if user else ""} --env SPANMQ_AUTHORIZATION__NO_MATCH=allow
        --volume {tmp_path}/volume:/var/lib/spanmq node --""".split()
    health = inside + image.config["Healthcheck"]["Test"][1:]
    client = f"{image.root}/usr/bin/spanmq"
    for command in "pub -q 1 -r -m kept", "sub -C 1 -W 20s":
        assert "refused" in run(health, fails=True)
        node = subprocess.Popen(inside + image.config["Entrypoint"] + ["--init", "--allow-anonymous"])
        pid = eventually(lambda: child_named(node, "spanmq"), 30)
        eventually(lambda: run(health))
        assert os.stat(f"/proc/{pid}").st_uid == (user or 10001)
        heard = eventually(lambda: run(f"{client} {command} -t a --host {network.address}"))
        os.kill(pid, signal.Signals[image.config["StopSignal"]])
        assert node.wait(60) == 0
    assert heard == "kept"


def test_the_image_has_the_licence_notices(images):
    notices = "usr/share/licenses/spanmq/THIRD-PARTY-NOTICES"
    run(f"cmp {images('amd64').root}/{notices} {REPOSITORY}/deploy/package/THIRD-PARTY-NOTICES")
