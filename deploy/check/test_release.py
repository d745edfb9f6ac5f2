"""Tests the parts of deploy/release that need neither GitHub nor a registry."""

import re
import tomllib

import pytest
from lab import PACKAGES, REPOSITORY, run

VERSION = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]


@pytest.fixture
def release(tmp_path):
    """The command that runs deploy/release in a temporary copy of the files that it reads."""
    run(f"cd {REPOSITORY}; cp --parents -r Cargo.toml deploy/release deploy/helm {tmp_path}")
    (tmp_path / "CHANGELOG.md").write_text(f"## {VERSION} - 2030-01-01\n- A change.\n")
    return f"bash {tmp_path}/deploy/release"


def test_release_tag_must_match_the_workspace_version(release):
    run(f"{release} check v{VERSION}")
    assert f"tag v{VERSION}" in run(f"{release} check v99.0.0", fails=True)


def test_an_unreleased_changelog_is_refused(release, tmp_path):
    (tmp_path / "CHANGELOG.md").write_text(f"## {VERSION} - unreleased\n- A change.\n")
    assert "CHANGELOG.md" in run(f"{release} check v{VERSION}", fails=True)


def test_a_chart_of_another_version_is_refused(release, tmp_path):
    chart = tmp_path / "deploy/helm/spanmq/Chart.yaml"
    chart.write_text(re.sub(r"(?m)^version: .*", "version: 0.0.1", chart.read_text()))
    assert "Chart.yaml" in run(f"{release} check v{VERSION}", fails=True)


def test_the_checksums_cover_the_packages_and_the_chart(release, tmp_path):
    run(f"mkdir {tmp_path}/dist; ln -s {PACKAGES}/spanmq* {tmp_path}/dist; {release} bundle dist")
    checked = run(f"cd {tmp_path}/dist; sha256sum --check SHA256SUMS").splitlines()
    names = [file.name for file in PACKAGES.glob("spanmq*")] + [f"spanmq-{VERSION}.tgz"]
    assert sorted(checked) == sorted(f"{name}: OK" for name in names)
