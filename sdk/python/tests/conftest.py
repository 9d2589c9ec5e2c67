"""Runs the binary that `QUORATE` names as a one-member ensemble. `.ci/sdks` runs these tests against the installed wheel."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from processes import Programs, Sidecar

import quorate

for name in [name for name in os.environ if name.startswith("QUORATE_")]:
    del os.environ[name]


@pytest.fixture(scope="session")
def sidecar(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sidecar]:
    with Sidecar(tmp_path_factory.mktemp("sidecar")) as shared:
        yield shared


@pytest.fixture
def own_sidecar(tmp_path: Path) -> Iterator[Sidecar]:
    """A sidecar that the test may stop."""
    with Sidecar(tmp_path) as own:
        yield own


@pytest.fixture
def client(sidecar: Sidecar) -> quorate.Client:
    return quorate.Client(sidecar.address)


@pytest.fixture
def path(request: pytest.FixtureRequest) -> str:
    """A lock that no other test uses."""
    return f"/locks/{request.node.name}"


@pytest.fixture
def programs(sidecar: Sidecar) -> Iterator[Programs]:
    started = Programs(sidecar)
    yield started
    started.kill()
