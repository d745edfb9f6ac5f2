"""Checks the contents of each package without installing it."""

import pytest
from lab import PACKAGES, REPOSITORY, run

UNPACK = {".deb": "dpkg-deb --extract {} .", ".gz": "tar --extract --strip-components=1 --file {}"}
FILES = sorted(file for file in PACKAGES.glob("spanmq*") if file.suffix in UNPACK)


def test_package_folder_has_a_deb_or_a_tarball():
    assert FILES, f"{PACKAGES} has no deb and no tarball"


@pytest.mark.parametrize("package", FILES, ids=lambda file: file.name)
def test_package_contains_binary_systemd_unit_and_licences(package, tmp_path):
    run(f"cd {tmp_path}; {UNPACK[package.suffix].format(package)}")
    assert (tmp_path / "usr/bin/spanmq").stat().st_mode & 0o777 == 0o755
    assert (tmp_path / "usr/lib/systemd/system/spanmq.service").exists()
    assert (tmp_path / "usr/share/man/man1/spanmq.1.gz").exists()
    licences = tmp_path / "usr/share/licenses/spanmq"
    assert (licences / "LICENSE").read_text() == (REPOSITORY / "LICENSE").read_text()
    notices = (licences / "THIRD-PARTY-NOTICES").read_text()
    for part in "openraft", "libmimalloc-sys", "preact", "GNU LESSER GENERAL PUBLIC LICENSE":
        assert part in notices
