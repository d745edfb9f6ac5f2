"""On a faulty host the package installs, the service reports the problem, and the data is intact.
"""

import zlib

import pytest
from lab import eventually

pytestmark = pytest.mark.full

INSTALL = "dpkg -i spanmq_*_amd64.deb"
DATA = "find /var/lib/spanmq -printf '%p %u %m\n' -type f -exec sha256sum {} + | sort"


@pytest.fixture
def machine(boot):
    """A machine with the data folder of an earlier installation."""
    machine = boot()
    machine(INSTALL)
    machine.until_serving()
    machine("dpkg --remove spanmq")
    return machine


def refuses(machine, *words):
    before = machine(DATA)
    machine(INSTALL)
    eventually(lambda: all(word in machine.service("StatusText") for word in words), 30)
    assert machine(DATA) == before


def recovers(machine, remedy):
    machine(f"{remedy}; systemctl reset-failed spanmq; systemctl restart spanmq")
    machine.until_serving()
    assert machine.journal().count("first administrator:") == 1


def test_port_in_use_is_reported_and_recoverable(machine):
    machine("systemd-run --unit=other --socket-property=ListenStream=0.0.0.0:1883 true")
    refuses(machine, "127.0.0.1:1883", "listeners.tcp.default.bind")
    recovers(machine, "systemctl stop other.socket")


def test_data_folder_of_another_user_is_refused_with_a_working_fix(machine):
    machine("useradd ann; chown -R ann: /var/lib/spanmq")
    refuses(machine, "another user", "chown -R")
    recovers(machine, "chown" + machine.journal().split("`chown")[1].split("`")[0])


def test_root_owned_data_folder_is_chowned_to_the_service_user(machine):
    recovers(machine, f"chown -R root: /var/lib/spanmq; {INSTALL}")


def test_data_folder_of_a_newer_version_is_refused(machine):
    identity = machine.root / "var/lib/spanmq/raft/identity"
    body = b"\x02" + identity.read_bytes()[5:]
    identity.write_bytes(zlib.crc32(body).to_bytes(4, "little") + body)
    refuses(machine, "newer version", "install that version")


def test_full_disk_delays_the_start_until_space_is_freed(machine):
    machine("""cd /var/lib; rm -f spanmq/reserve; mv spanmq before; mkdir spanmq /srv/disk
        mount -t tmpfs -o size=64m none /srv/disk; cp -a before /srv/disk; mount --bind /srv/disk/before spanmq
        ! cat /dev/zero >/srv/disk/filler""")
    refuses(machine, "is full", "free some space")
    machine("rm /srv/disk/filler")
    machine.until_serving()
    assert machine.service("NRestarts") == "0"
    # A mount point cannot be removed, only emptied.
    machine("dpkg --purge spanmq")
    assert machine("ls -A /var/lib/spanmq") == ""


def test_too_little_memory_is_reported_in_the_journal(machine):
    # The service sees a fake memory limit that is not enforced: there is no memory controller here.
    machine("""mkdir -p /srv/cgroup/system.slice/spanmq.service /etc/systemd/system/spanmq.service.d
        echo $((24 << 20)) >/srv/cgroup/system.slice/spanmq.service/memory.max
        printf '[Service]\nBindReadOnlyPaths=/srv/cgroup/system.slice:/sys/fs/cgroup/system.slice\n' \
          >/etc/systemd/system/spanmq.service.d/small.conf""")
    machine(INSTALL)
    eventually(lambda: "too little memory: 24 MiB" in machine.journal(), 30)
