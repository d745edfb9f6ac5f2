"""Tests each package on a clean system, from installation to purge."""

import pytest
from lab import documented, emulate_arm64, eventually

pytestmark = pytest.mark.full

INSTALL = "dpkg -i spanmq_*_amd64.deb"
LOGIN = "-u truck-7 --password-file ~/password"


def commands(format, arch):
    """Returns the commands to install (or upgrade), remove and purge the package."""
    machine = {"amd64": "x86_64", "arm64": "aarch64"}[arch]
    installer = "~/spanmq-*/install.sh"
    return {
        "deb": (f"apt-get install -y ./spanmq_*_{arch}.deb", f"apt-get remove -y spanmq:{arch}", "dpkg --purge spanmq"),
        # On Debian, rpm's database knows neither /bin/sh nor useradd.
        "rpm": (f"rpm -U --nodeps --ignorearch *.{machine}.rpm", "rpm -e spanmq", "rpm -e spanmq; rm -r /etc/spanmq /var/lib/spanmq"),
        "tar": (f"tar -xf *-{machine}.tar.gz -C ~; {installer}", f"{installer} remove", f"{installer} purge"),
    }[format]


@pytest.mark.parametrize("arch", ["amd64", "arm64"])
@pytest.mark.parametrize("format", ["deb", "rpm", "tar"])
def test_install_serve_upgrade_remove_purge(boot, format, arch):
    machine = boot()
    install, remove, purge = commands(format, arch)
    if arch == "arm64":
        emulate_arm64()
        # qemu-user is a JIT compiler, so it needs memory that is writable and executable.
        machine("dpkg --add-architecture arm64; mkdir /etc/systemd/system/spanmq.service.d")
        machine("cat >/etc/systemd/system/spanmq.service.d/qemu.conf", input="[Service]\nMemoryDenyWriteExecute=no\n")

    def is_as_before():
        machine.until_serving()
        assert machine(f"spanmq sub {LOGIN} -t fleet/7 -C 1 -W 20s") == "hello"
        assert machine("tail -n 1 /etc/spanmq/spanmq.conf") == "# ours"
        assert machine.service("UnitFileState") == "enabled"

    machine(install)
    machine.until_serving()
    sockets = {line.split()[4] for line in machine("ss -Hlntu").splitlines()}
    assert sockets == {"127.0.0.1:1883", "127.0.0.1:5370", "127.0.0.1:18083"}
    assert machine("stat -c '%U %a' /var/lib/spanmq") == "spanmq 700"
    first = machine.service("MainPID")
    assert machine(f"stat -c %U /proc/{first}") == "spanmq"
    machine("cd /usr/share; gzip -t man/man1/spanmq{,-link-add}.1.gz; . bash-completion/completions/spanmq")
    machine("grep -q openraft /usr/share/licenses/spanmq/THIRD-PARTY-NOTICES")
    machine("spanmq pub -t fleet/7 -m anonymous", fails=True)
    machine("cd; " + documented("operations.md", "The first client"))
    machine("echo '# ours' >>/etc/spanmq/spanmq.conf; systemctl reload spanmq")
    eventually(lambda: "users reloaded" in machine.journal(), 20)

    machine(f"cd next; {install}")
    assert machine.service("MainPID") != first
    is_as_before()

    machine(remove)
    assert machine("ss -Hlnt; find /usr -name '*spanmq*'") == ""
    machine(install)
    is_as_before()

    machine(purge)
    assert machine("ss -Hlnt; find /usr /etc /var/lib -name '*spanmq*' ! -name spanmq.service.d") == ""


def test_the_service_starts_at_boot(boot):
    machine = boot()
    machine(INSTALL)
    machine.halt()
    machine.boot()
    machine.until_serving()


def test_upgrade_keeps_service_disabled_and_restores_missing_config(boot):
    machine = boot()
    machine(f"{INSTALL}; systemctl disable --now spanmq; rm /etc/spanmq/spanmq.conf; cd next; {INSTALL}")
    assert (machine.service("ActiveState"), machine.service("UnitFileState")) == ("inactive", "disabled")
    machine("systemctl start spanmq")


def test_tarball_installer_refuses_to_overwrite_a_package(boot):
    machine = boot()
    machine(INSTALL)
    assert "belongs to a package" in machine(commands("tar", "amd64")[0], fails=True)


def test_static_binary_resolves_names_on_a_host_with_another_glibc(boot):
    machine = boot("trixie")
    machine(f"echo 'hosts: myhostname files dns' >/etc/nsswitch.conf; echo 127.0.0.1 mq >>/etc/hosts; {INSTALL}")
    machine.until_serving()
    machine("cd; " + documented("operations.md", "The first client"))
    machine(f"spanmq pub {LOGIN} --host mq -q 1 -t fleet/7 -m found")
    assert "lookup" in machine("spanmq pub --host mq.invalid -t a -n", fails=True)
