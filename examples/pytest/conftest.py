import json
import subprocess

import pytest


@pytest.fixture
def bootstrap_servers():
    """The address of a new, empty Stele node. It also stops if pytest is killed."""
    with subprocess.Popen(["stele", "temp"], stdout=subprocess.PIPE) as node:
        try:
            line = node.stdout.readline()
            assert line, "stele temp did not start; see its standard error"
            yield json.loads(line)["bootstrapServers"]
        finally:
            node.terminate()
