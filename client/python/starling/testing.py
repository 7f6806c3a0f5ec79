"""Fixtures that give a test, or a whole run of tests, a temporary Starling node. pytest loads this plugin by itself.

Each node is an empty cluster without declared buckets, in a `starling test-node` process. It keeps its
data in memory, and exits with the test process even if that is killed. The binary is $STARLING_BIN, or
else `starling` on the PATH.
"""

import os
import subprocess
from collections.abc import Iterator

import pytest

from ._client import Client


@pytest.fixture
def starling_endpoint() -> Iterator[str]:
    """The address of a node that runs until the test ends, as "127.0.0.1:port"."""
    yield from _run_node()


@pytest.fixture
def starling_client(starling_endpoint: str) -> Iterator[Client]:
    """A blocking client for the node at `starling_endpoint`. It is closed when the test ends."""
    with Client(starling_endpoint) as client:
        yield client


@pytest.fixture(scope="session")
def starling_session_endpoint() -> Iterator[str]:
    """The address of a node that all tests share, with their data. Under pytest-xdist, each worker has its own."""
    yield from _run_node()


@pytest.fixture(scope="session")
def starling_session_client(starling_session_endpoint: str) -> Iterator[Client]:
    """A blocking client for the node at `starling_session_endpoint`."""
    with Client(starling_session_endpoint) as client:
        yield client


def _run_node() -> Iterator[str]:
    binary = os.environ.get("STARLING_BIN") or "starling"
    try:
        # The node exits when its standard input closes, and therefore when this process ends.
        node = subprocess.Popen([binary, "test-node"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    except OSError as error:
        raise pytest.fail.Exception(
            f'cannot run {binary}: {error.strerror}. Build it with "make build" in Starling\'s repository, '
            "and put bin/starling on the PATH or set STARLING_BIN to its absolute path",
            pytrace=False,
        ) from None

    with node:
        try:
            assert node.stdout
            endpoint = node.stdout.readline().decode().strip()
            if not endpoint:
                pytest.fail(f"{binary} test-node exited before it was ready; see its output", pytrace=False)

            yield endpoint
        finally:
            node.kill()  # Closing the pipe is not enough if a forked child of the test has inherited it.
