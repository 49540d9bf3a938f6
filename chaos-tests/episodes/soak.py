"""Runs training episodes through `bossctl serve` while servers and agents are killed and upgraded.

Fails if an episode fails, if anything of a sandbox is left, or if memory grows. Needs root, E2B's
SDK, and a network namespace of its own: see `make soak`.
"""

import argparse
import os
import random
import re
import select
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import episode

MEMBERS = ["server-1", "server-2", "server-3", "node-1", "node-2"]
# A restart would hide a leak, so these are not killed while memory is measured. The server soon leads.
MEASURED = ["server-3", "node-2"]
# The share of the episodes at the end during which memory is measured.
MEASURED_SHARE = 0.4
# The share of the episodes after which the rolling upgrade starts.
UPGRADE_AT = 0.02
GROWTH_MAX = 1.1
# A single sample varies by more than that with the requests in flight.
SAMPLE_INTERVAL_SECONDS = 0.5
UID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def log(message: str) -> None:
    print(time.strftime("%T"), message, flush=True)


def wait_until(condition: Callable[[], object], seconds: float, interval: float = 0.05) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True


def memory_mib(pid: int) -> float:
    """Returns the anonymous memory of a process, or 0 if it has exited."""
    try:
        found = re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    except OSError:
        return 0
    return int(found[1]) / 1024 if found else 0


class Cluster:
    """A cluster of `bossctl dev`, which starts the binaries that are next to it."""

    def __init__(self, binaries: Path) -> None:
        self.binaries = binaries
        self.directory = Path(tempfile.mkdtemp(prefix="boss-episodes-"))
        self.image_layers: set[Path] = set()
        os.environ.update(BOSS_DEV_DIR=str(self.directory), BOSS_CONFIG=str(self.directory / "bossctl.toml"))

    def bossctl(self, *args: str | Path, check: bool = True) -> str:
        result = subprocess.run([self.binaries / "bossctl", *args], capture_output=True, text=True, check=False)
        if check and result.returncode:
            raise RuntimeError(f"bossctl {args}: {result.stderr}")
        return result.stdout

    def up(self) -> None:
        self.bossctl("dev", "up", "--detach", "--no-context")

    def create(self, nodes: int = 2) -> None:
        """Starts agents that keep their sandboxes for the upgrade. Their successors stop them at the end."""
        self.bossctl("dev", "init", "--servers=3", f"--nodes={nodes}")
        configs = {path: path.read_text() for path in self.directory.glob("nodes/*/node.toml")}
        for path, text in configs.items():
            path.write_text(text.replace("stop_sandboxes_on_exit = true", ""))
        self.up()
        for path, text in configs.items():
            path.write_text(text)

    def pids(self) -> dict[str, int]:
        # It also fails if a server is only slow to answer.
        rows = [line.split() for line in self.bossctl("dev", "status", check=False).splitlines()[1:]]
        return {row[0]: int(row[1]) for row in rows}

    def stop(self, member: str, number: signal.Signals) -> None:
        pid = self.pids()[member]
        log(f"{number.name} to {member}")
        # A pidfd becomes readable when the last thread has exited. Until then, the ports are in use.
        with open(os.pidfd_open(pid), "rb", buffering=0) as process:
            os.kill(pid, number)
            if not select.select([process], [], [], 60)[0]:
                raise RuntimeError(f"{member} does not exit")

    def restart(self, member: str, number: signal.Signals) -> None:
        self.stop(member, number)
        # The delay of a service manager.
        time.sleep(1)
        self.up()

    def layers(self) -> set[Path]:
        return set(self.directory.glob("nodes/*/state/images/layers/*"))

    def leftovers(self) -> list[str]:
        """Lists the objects, files, mounts and cgroups of sandboxes."""
        found = self.bossctl("get", "pods,snapshots,storagesnapshots", "-A", "-o", "name").split()
        nodes = self.directory / "nodes"
        # The records of sandboxes and of moves are kept on purpose. Unlike rglob, os.walk allows concurrent deletions.
        records = ("/history", "/pod-records")
        for directory, names, files in os.walk(nodes):
            found += [f"{directory}/{name}" for name in names + files if UID.search(name) and not directory.endswith(records)]
        for scratch in "staging", "images/new":
            found += [str(path) for path in nodes.glob(f"*/state/{scratch}/*")]
        found += [str(path) for path in self.layers() - self.image_layers]
        mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        found += [f"mount {path}" for path in mounts if path.startswith(str(nodes)) and UID.search(path)]
        # Other clusters may run on this host.
        uids = {uid for file in nodes.glob("*/log*") for uid in UID.findall(file.read_text())}
        return found + [path for path, _, _ in os.walk("/sys/fs/cgroup") if uids.intersection(UID.findall(path))]


class Run:
    """The episodes and their results."""

    def __init__(self) -> None:
        self.results: list[bool] = []

    def episode(self, seed: int, **connection: str) -> None:
        try:
            episode.run(seed, **connection)
            self.results.append(True)
        except Exception:  # noqa: BLE001
            log(f"episode {seed} failed: {traceback.format_exc(limit=3, chain=False)}")
            self.results.append(False)


def soak(cluster: Cluster, serve_pid: int, options: argparse.Namespace) -> bool:
    run, count = Run(), options.episodes
    kills = 0
    samples: list[dict[str, float]] = []
    measured: dict[str, int] = {}

    def sample_until_done() -> bool:
        if measured:
            samples.append({name: memory_mib(pid) for name, pid in measured.items()})
        return len(run.results) == count

    pool = ThreadPoolExecutor(options.threads)
    try:
        pool.map(run.episode, range(count))
        wait_until(lambda: len(run.results) >= count * UPGRADE_AT, float("inf"))
        cluster.binaries = options.binaries
        for member in MEMBERS:
            cluster.restart(member, signal.SIGTERM)
            wait_until(lambda: len(run.results) == count, options.kill_interval)
        due = time.monotonic()
        while not wait_until(sample_until_done, due - time.monotonic(), SAMPLE_INTERVAL_SECONDS):
            due = time.monotonic() + options.kill_interval
            victims = MEMBERS
            if len(run.results) >= count * (1 - MEASURED_SHARE):
                victims = [member for member in MEMBERS if member not in MEASURED]
                measured.update({name: pid for name, pid in cluster.pids().items() if name in MEASURED}, serve=serve_pid)
            cluster.restart(random.choice(victims), signal.SIGKILL)
            kills += 1
            log(f"{len(run.results)} episodes have ended")
        log(f"{run.results.count(False)} of {count} episodes failed, with {kills} kills")
    finally:
        pool.shutdown(cancel_futures=True)
    is_flat = check_memory(samples)
    is_clean = wait_until(lambda: not cluster.leftovers(), options.cleanup_timeout, interval=3)
    log("nothing is left" if is_clean else "left behind:\n" + "\n".join(cluster.leftovers()))
    return all(run.results) and is_flat and is_clean


def check_memory(samples: list[dict[str, float]]) -> bool:
    """Compares the last quarter of the samples with the highest earlier one, because caches fill at first and memory also dips."""
    is_flat = True
    quarter = len(samples) // 4
    for name in samples[0] if quarter else []:
        values = [sample[name] for sample in samples]
        medians = [statistics.median(values[index * quarter :][:quarter]) for index in range(4)]
        grows = medians[3] > max(medians[:3]) * GROWTH_MAX
        log(f"{name}: {', '.join(f'{mib:.1f}' for mib in medians)} MiB" + (": it grows" if grows else ""))
        is_flat &= not grows
    return is_flat


def use_loopback() -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, help="the directory with bossctl")
    parser.add_argument("image", type=Path, help="an image archive with bash")
    parser.add_argument("--release", type=Path, help="the binaries to upgrade from; default: the same")
    parser.add_argument("--episodes", type=int, default=20_000)
    parser.add_argument("--threads", type=int, default=16)
    parser.add_argument("--kill-interval", type=float, default=20, metavar="SECONDS")
    parser.add_argument("--cleanup-timeout", type=float, default=300, metavar="SECONDS")
    options = parser.parse_args()

    use_loopback()
    cluster = Cluster(options.release or options.binaries)
    log(f"the logs are in {cluster.directory}, which is removed if the run passes")
    cluster.create()
    try:
        cluster.bossctl("image", "import", options.image, "--name", "localhost/task")
        cluster.image_layers = cluster.layers()
        command = [options.binaries / "bossctl", "serve", "--e2b-image=localhost/task"]
        command += ["--docker-socket", cluster.directory / "docker.sock"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as serve:
            try:
                for line in serve.stdout or []:
                    os.environ.update(re.findall(r"export (E2B_\w+)=(.*)", line))
                    if "E2B_API_KEY" in line:
                        break
                else:
                    raise RuntimeError("bossctl serve has exited")
                has_passed = soak(cluster, serve.pid, options)
            finally:
                serve.terminate()
    finally:
        cluster.bossctl("dev", "down")
    if has_passed:
        shutil.rmtree(cluster.directory)
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
