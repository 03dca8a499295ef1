"""Starts the image in the module's default mode, which expects ZooKeeper in the container, and with KRaft."""

import os
import subprocess

from testcontainers.community.kafka import KafkaContainer

for container in KafkaContainer(os.environ["IMAGE"]), KafkaContainer(os.environ["IMAGE"]).with_kraft():
    with container as kafka:
        subprocess.run(["./round-trip.sh", kafka.get_bootstrap_server()], check=True)
