"""Times one workload on DOCKER_HOST and on dockerd in alternating runs, and prints the medians.

Arguments: the workload, the number of runs, the image, and dockerd's address.
"""

import json
import os
import resource
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import docker

WORKLOAD, RUNS, IMAGE, DOCKERD = sys.argv[1:]
THREADS = 32
# The services exit on SIGTERM, so that neither side waits for the stop timeout.
SERVICE = {"image": IMAGE, "command": ["sh", "-c", "trap exit TERM; sleep 600 & wait"]}
PROJECT = json.dumps({"name": "bench", "services": dict.fromkeys(["web", "db", "cache"], SERVICE)})


def cpu_time() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


class Daemon:
    def __init__(self, host: str) -> None:
        self.host = host
        self.containers = docker.DockerClient(host, timeout=200, max_pool_size=THREADS).containers
        self.idle = self.containers.run(IMAGE, "sleep 600", detach=True)
        self.samples: list[tuple[float, float]] = []

    def cli(self, line: str, text: str = "") -> None:
        environment = os.environ | {"DOCKER_HOST": self.host}
        subprocess.run(["docker", *line.split()], input=text.encode(), env=environment, check=True)

    def cli_run(self) -> None:
        self.cli(f"run --rm {IMAGE} true")

    def cli_exec(self) -> None:
        self.cli(f"exec {self.idle.id} true")

    def py_run(self) -> None:
        self.containers.run(IMAGE, "true", remove=True)

    def py_exec(self) -> None:
        assert self.idle.exec_run("true").exit_code == 0

    def compose(self) -> None:
        for command in ["up --wait", "down"]:
            self.cli(f"compose --progress quiet -f - {command}", PROJECT)

    def py_burst(self) -> None:
        def cycle(_: int) -> None:
            container = self.containers.run(IMAGE, "sleep 600", detach=True)
            assert tuple(container.exec_run("echo used")) == (0, b"used\n")
            container.remove(force=True)

        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(cycle, range(100)))

    def measure(self) -> None:
        # Both daemons clean up in the background after a run.
        time.sleep(3 if WORKLOAD == "py-burst" else 0.2)
        start, cpu = time.monotonic(), cpu_time()
        getattr(self, WORKLOAD.replace("-", "_"))()
        self.samples.append((time.monotonic() - start, cpu_time() - cpu))

    def median_ms(self, column: int) -> float:
        return 1000 * statistics.median(sample[column] for sample in self.samples)


boss, dockerd = Daemon(os.environ["DOCKER_HOST"]), Daemon(DOCKERD)
for _ in range(min(int(RUNS), 3) if WORKLOAD == "py-burst" else int(RUNS)):
    boss.measure()
    dockerd.measure()
for daemon in (boss, dockerd):
    daemon.idle.remove(force=True)
ours, theirs = boss.median_ms(0), dockerd.median_ms(0)
print(
    f"{WORKLOAD:9} Boss {ours:8.1f} ms  dockerd {theirs:8.1f} ms  {theirs / ours:4.1f} x"
    f"  (CPU time of the client: {boss.median_ms(1):.1f} ms)"
)
