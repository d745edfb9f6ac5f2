"""Forms and upgrades a cluster of three machines with the commands in docs/operations.md and upgrading.md."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from lab import REPOSITORY, documented, run
from load import Load

pytestmark = pytest.mark.full

# deploy/check/run unpacks or builds this binary.
RELEASED = REPOSITORY / "target/released/spanmq-0.1.0"
RELEASED_COMMIT = "60b2510"
KEY = "export SPANMQ_API_KEY=ops SPANMQ_API_SECRET=secret-of-the-check\n"
HEALTHY = KEY + "spanmq cluster status --wait healthy --timeout 90s"
ACCESS = """echo ops:secret-of-the-check >/etc/spanmq/keys
    echo 'allow_anonymous = true, authorization.no_match = allow, api_key.bootstrap_file = keys' >>/etc/spanmq/spanmq.conf"""


def install_by_hand(machine, flags):
    """Installs 0.1.0 by following the instructions at the top of its systemd unit."""
    run(f"""cp {RELEASED} {machine.root}/root/spanmq
        git -C {REPOSITORY} archive {RELEASED_COMMIT} deploy | tar -x -C {machine.root}/root""")
    machine(f"""cd; useradd --system spanmq
        install -m 755 spanmq /usr/bin/spanmq
        install -d -m 750 -g spanmq /etc/spanmq
        install -m 640 -g spanmq deploy/spanmq.conf deploy/systemd/spanmq.env /etc/spanmq/
        install -m 644 deploy/systemd/spanmq.service /etc/systemd/system/
        echo 'START_FLAGS="{flags} --node-name n@{machine.address}"' >>/etc/spanmq/spanmq.env
        {ACCESS}
        systemctl daemon-reload; systemctl enable --now spanmq""")
    machine.until_serving()


def test_a_hand_installed_release_is_upgraded_with_a_full_stop_and_then_node_by_node_under_load(boot):
    first, *others = machines = [boot() for _ in range(3)]
    install_by_hand(first, "--init")
    for machine in others:
        install_by_hand(machine, f"--join {first.address}:5370 --join-token {first(KEY + 'spanmq cluster token')}")
    first(HEALTHY)
    first("spanmq pub -q 1 -r -t retained -m kept")

    def upgrade(machine, folder, heading):
        settings = machine("cat /etc/spanmq/*")
        machine(f"{KEY}cd {folder}\n{documented('upgrading.md', heading)}")
        machine(f"test /proc/{machine.service('MainPID')}/exe -ef /usr/bin/spanmq")
        assert machine("cat /etc/spanmq/*") == settings
        assert machine.service("FragmentPath").endswith("/lib/systemd/system/spanmq.service")
        assert machine.service("UnitFileState") == "enabled"

    for machine in machines:
        machine("systemctl stop spanmq")
    with ThreadPoolExecutor(len(machines)) as pool:
        list(pool.map(lambda machine: upgrade(machine, ".", "From a 0.1.0 installed by hand"), machines))
    with Load(machines) as load:
        for machine in reversed(machines):
            upgrade(machine, "next", "Node by node")
            load.flows()
    assert first("spanmq sub -t retained -C 1 -W 20s") == "kept"


def test_three_new_installations_become_a_cluster(boot):
    machines = [boot() for _ in range(3)]
    for machine in machines:
        machine(f"dpkg -i spanmq_*_amd64.deb; {ACCESS}")
    secret = machines[0]("spanmq cluster secret")
    for machine in machines:
        script = documented("operations.md", "From packages").replace("n1@10.0.0.1", f"n@{machine.address}")
        for number, member in enumerate(machines, 1):
            script = script.replace(f"10.0.0.{number}", member.address)
        machine(f"cd; echo {secret} >cluster-secret\n{script}")
    machines[0]("spanmq cluster init --data-dir /var/lib/spanmq --timeout 60s")
    for machine in machines:
        machine.until_serving()
    status = machines[0](HEALTHY)
    assert all(machine.address in status for machine in machines)
