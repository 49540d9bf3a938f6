#!/usr/bin/env python3
"""Measures prepared images against Docker or against an earlier release, on hosts with links of 1 Gbit/s.

Needs root, a new network namespace (`unshare --net`), and `dockerd`, `docker` and `docker-registry` in PATH.
"""

import argparse
import itertools
import json
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

SUBNET = "198.18.0"
REGISTRY = f"{SUBNET}.1:5000"
TAINT = "replaced"
IMPORT = ["python3", "-c", "import numpy"]
TEST = ["python3", "-m", "unittest", "test_task"]
# tar does not read the files if the archive is /dev/null.
READ = ["tar", "-cf", "/dev/zero", "/usr", "/opt", "/testbed"]


def run(*command: str | Path) -> str:
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))}: {result.stderr}")
    return result.stdout


def timed(*command: str | Path) -> float:
    start = time.monotonic()
    run(*command)
    return time.monotonic() - start


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("a process did not start within a minute")
        time.sleep(0.05)


def spawn(stack: ExitStack, *command: str | Path) -> int:
    """Ctrl-C must not end the process: a cluster can be stopped only while its host exists."""
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, process_group=0))
    stack.callback(process.terminate)
    return process.pid


def image(number: int) -> str:
    return f"{REGISTRY}/task:{number}"


def report(what: str, ours: list[float], peer: str, theirs: list[float]) -> None:
    ratio = statistics.median(ours) / statistics.median(theirs)
    ours_text, theirs_text = (" ".join(f"{value:.2f}" for value in values) for values in (ours, theirs))
    print(f"{what}: {ours_text}; {peer}: {theirs_text}; ratio {ratio:.3f}", flush=True)


class Host:
    """Network and mount namespaces with a throttled link, and a directory."""

    numbers = itertools.count(2)

    def __init__(self, stack: ExitStack) -> None:
        number = next(self.numbers)
        self.name, self.address = f"host-{number}", f"{SUBNET}.{number}"
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.directory.chmod(0o755)
        pid = spawn(stack, "unshare", "--net", "--mount", "sleep", "infinity")
        wait_until(lambda: Path(f"/proc/{pid}/comm").read_text() == "sleep\n")
        self.enter = ["nsenter", "--net", "--mount", f"--target={pid}"]
        run(*f"ip link add {self.name} up master hub type veth peer name eth0 netns {pid}".split())
        run(*f"tc qdisc add dev {self.name} root tbf rate 1gbit burst 1mb latency 50ms".split())
        for line in ("link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0", f"route add default via {SUBNET}.1"):
            run(*self.enter, "ip", *line.split())

    def received_megabytes(self) -> float:
        return float(json.loads(run("ip", "-json", "-stats", "link", "show", self.name))[0]["stats64"]["tx"]["bytes"] / 1e6)

    def stored_gigabytes(self) -> float:
        return int(run("du", "-sx", "--block-size=1", self.directory).split()[0]) / 1e9


class Docker(Host):
    """A host with an empty dockerd."""

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack)
        socket = self.directory / "socket"
        paths = [f"--{option}={self.directory / option}" for option in ("data-root", "exec-root", "pidfile")]
        spawn(stack, *self.enter, "dockerd", f"--host=unix://{socket}", f"--insecure-registry={REGISTRY}", *paths)
        self.client = ["docker", f"--host=unix://{socket}"]
        wait_until(socket.exists)
        run(*self.client, "version")

    def start(self, number: int, command: list[str]) -> float:
        return timed(*self.client, "run", "--rm", image(number), *command)


class Cluster:
    """A cluster whose newest node runs all pods."""

    def __init__(self, stack: ExitStack, programs: Path) -> None:
        self.stack, self.bossctl = stack, programs.resolve() / "bossctl"
        self.first = self.newest = Host(stack)
        self.client = [str(self.bossctl), f"--config={self.first.directory}/config"]
        self.bring_up(f"--advertise-address={self.first.address}")

    def bring_up(self, option: str) -> None:
        host = self.newest
        cluster = [*host.enter, str(self.bossctl), f"--config={host.directory}/config", "cluster"]
        directory = f"--dir={host.directory}/boss"
        self.stack.callback(run, *cluster, "down", directory)
        run(*cluster, "up", directory, f"--name={host.name}", option)
        with next(host.directory.rglob("node.toml")).open("a") as config:
            config.write(f'\n[images.registries."{REGISTRY}"]\nplain_http = true\n')
        run(*cluster, "up", directory, "--restart")

    def add_node(self) -> Host:
        # A cordoned node would send its indexes to the new one, during the measurement.
        run(*self.client, "taint", self.newest.name, f"{TAINT}=true:NoSchedule")
        self.newest = Host(self.stack)
        token = self.newest.directory / "token"
        run(*self.client, "token", "create", "--node", "--out", token)
        self.bring_up(f"--token-file={token}")
        return self.newest

    def prepare(self, *numbers: int) -> float:
        return timed(*self.client, "image", "prepare", *map(image, numbers))

    def start(self, number: int, command: list[str]) -> float:
        return timed(*self.client, "run", "--rm", image(number), *command)


def measure_first_use(boss: Cluster, release: Cluster, rounds: int) -> None:
    """The first three images have no layer in common."""
    ours, theirs = [], []
    for number in range(rounds):
        theirs.append(release.start(number, IMPORT))
        ours.append(boss.start(number, IMPORT))
        # Otherwise indexing in the background would slow down the next round.
        boss.prepare(number)
    report("first use of an unprepared image, s", ours, "release", theirs)


def measure_empty_node(boss: Cluster, rounds: int) -> None:
    """The first round has no list of files to prefetch."""
    ours, theirs, our_bytes, their_bytes = [], [], [], []
    for _ in range(rounds):
        node = boss.add_node()
        ours.append(boss.start(0, IMPORT))
        our_bytes.append(node.received_megabytes())
        with ExitStack() as stack:
            docker = Docker(stack)
            theirs.append(docker.start(0, IMPORT))
            their_bytes.append(docker.received_megabytes())
    report("import numpy on an empty node, s", ours, "Docker", theirs)
    report("received for it, MB", our_bytes, "Docker", their_bytes)


def measure_set(boss: Cluster, images: int, stored: float) -> None:
    boss.add_node()
    with ExitStack() as stack:
        docker = Docker(stack)
        ours, theirs = zip(*((boss.start(number, TEST), docker.start(number, TEST)) for number in range(images)), strict=True)
        report(f"one test in each of {images} images, s", [sum(ours)], "Docker", [sum(theirs)])
        report("stored, GB", [stored], "Docker", [docker.stored_gigabytes()])
    print(f"the same tests again, s: {sum(boss.start(number, TEST) for number in range(images)):.2f}")


def measure_warm(boss: Cluster, release: Cluster) -> None:
    for what, command, rounds in (("warm start", ["true"], 15), ("warm import", IMPORT, 9), ("reading the cached image", READ, 5)):
        ours, theirs = zip(*((boss.start(0, command), release.start(0, command)) for _ in range(rounds + 1)), strict=True)
        report(f"{what}, s", list(ours[1:]), "release", list(theirs[1:]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("storage", type=Path, help="the directory that build.py has filled")
    parser.add_argument("programs", type=Path, help="the directory with the binaries to measure")
    parser.add_argument("release", type=Path, nargs="?", help="compare with the release in this directory instead of Docker")
    parser.add_argument("--images", type=int, default=40)
    parser.add_argument("--rounds", type=int, default=3, choices=(1, 2, 3))
    options = parser.parse_args()
    if run("ip", "-brief", "link", "show", "up"):
        parser.error("this network namespace is in use; run the command under `unshare --net`")
    for line in ("link set lo up", "link add hub up address 02:00:00:00:00:01 type bridge", f"address add {SUBNET}.1/24 dev hub"):
        run("ip", *line.split())
    with ExitStack() as stack:
        config = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "registry.yml"
        storage = {"filesystem": {"rootdirectory": str(options.storage.resolve())}}
        config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}}))
        spawn(stack, "docker-registry", "serve", config)
        boss = Cluster(stack, options.programs)
        if options.release:
            release = Cluster(stack, options.release)
            measure_first_use(boss, release, options.rounds)
            boss.add_node()
            measure_warm(boss, release)
            return
        empty = boss.first.stored_gigabytes()
        print(f"preparing {options.images} images, s: {boss.prepare(*range(options.images)):.2f}", flush=True)
        stored = boss.first.stored_gigabytes() - empty
        measure_empty_node(boss, options.rounds)
        measure_set(boss, options.images, stored)


if __name__ == "__main__":
    main()
