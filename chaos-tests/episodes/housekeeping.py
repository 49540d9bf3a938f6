"""Runs the episodes of two tenants that ask for three times their quota, while nodes are drained and
replaced, and servers and agents are killed.

Fails if an episode or a drain fails, or if anything of a sandbox is left. Has the requirements of soak.py.
"""

import argparse
import contextlib
import itertools
import json
import random
import re
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from soak import Cluster, Run, log, use_loopback, wait_until

TENANTS = ["red", "blue"]
NODES = ["node-1", "node-2", "node-3"]
SERVERS = ["server-1", "server-2", "server-3"]
# The arguments of E2B's SDK, by the variable that `bossctl serve` prints.
CONNECTION = {"E2B_API_URL": "api_url", "E2B_SANDBOX_URL": "sandbox_url", "E2B_API_KEY": "api_key"}


def add_tenant(cluster: Cluster, name: str, quota: int) -> Path:
    """Creates a namespace and a user with the role edit there. Returns that user's configuration."""
    manifest, token, config = (cluster.directory / f"{name}.{extension}" for extension in ["json", "token", "toml"])
    cluster.bossctl("create", "namespace", name)
    binding: dict[str, object] = {"roleRef": {"kind": "ClusterRole", "name": "edit"}, "subjects": [{"kind": "User", "name": name}]}
    limit: dict[str, object] = {"spec": {"hard": {"pods": str(quota)}}}
    for kind, fields in [("RoleBinding", binding), ("ResourceQuota", limit)]:
        metadata = {"name": name, "namespace": name}
        manifest.write_text(json.dumps({"apiVersion": "boss.dev/v1", "kind": kind, "metadata": metadata, **fields}))
        cluster.bossctl("apply", "-f", manifest)
    cluster.bossctl("token", "create", "--user", name, "--expires", "24h", "--out", token)
    servers = ",".join(re.findall(r"127\.0\.0\.1:\d+", (cluster.directory / "bossctl.toml").read_text()))
    authority = cluster.directory / "servers/1/tls/ca.crt"
    cluster.bossctl("--config", config, "--server", servers, "-n", name, "context", "set", name, "--ca", authority, "--token-file", token)
    return config


def serve(cluster: Cluster, config: Path, port: int, processes: contextlib.ExitStack) -> dict[str, str]:
    """Starts a tenant's `bossctl serve`, and returns the arguments that connect to it."""
    command: list[str | Path] = [cluster.binaries / "bossctl", "--config", config, "serve", "--e2b-image=localhost/task"]
    command += [f"--listen=127.0.0.1:{port}", "--docker-socket", config.with_suffix(".sock")]
    process = processes.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    processes.callback(process.terminate)
    variables: dict[str, str] = {}
    for line in process.stdout or []:
        variables.update(re.findall(r"export (E2B_\w+)=(.*)", line))
        if variables.keys() >= CONNECTION.keys():
            return {argument: variables[name] for name, argument in CONNECTION.items()}
    raise RuntimeError("bossctl serve has exited")


def replace(cluster: Cluster, node: str, image: Path) -> None:
    """Replaces a drained node by one with an empty disk."""
    cluster.stop(node, signal.SIGTERM)
    cluster.bossctl("delete", "node", node)
    state = cluster.directory / "nodes" / node / "state"

    def is_removed() -> bool:
        shutil.rmtree(state, ignore_errors=True)
        return not state.exists()

    # The sandbox of a self-test outlives an agent that has just started, and then records its exit.
    if not wait_until(is_removed, 60, interval=0.5):
        raise RuntimeError(f"cannot remove {state}")
    cluster.up()
    cluster.bossctl("image", "import", image, "--name", "localhost/task", "--node", node)


def disturb(cluster: Cluster, run: Run, options: argparse.Namespace) -> bool:
    """Drains, replaces and kills until the episodes have ended. Returns whether every drain has succeeded."""
    nodes, drains, failures, kills = itertools.cycle(NODES), 0, 0, 0
    drain: subprocess.Popen[bytes] | None = None
    node, drain_at, kill_at = "", time.monotonic(), time.monotonic() + options.kill_interval
    while len(run.results) < options.episodes or drain:
        if drain and drain.poll() is not None:
            if drain.returncode:
                failures += 1
                cluster.bossctl("uncordon", node)
            else:
                replace(cluster, node, options.image)
            drain, drains = None, drains + 1
        elif not drain and time.monotonic() >= drain_at:
            node, drain_at = next(nodes), time.monotonic() + options.drain_interval
            log(f"draining {node}; {len(run.results)} episodes have ended")
            drain = subprocess.Popen([cluster.binaries / "bossctl", "drain", node])
        if time.monotonic() >= kill_at:
            kill_at, kills = time.monotonic() + options.kill_interval, kills + 1
            cluster.restart(random.choice(SERVERS + NODES), signal.SIGKILL)
        time.sleep(0.1)
    log(f"{run.results.count(False)} of {options.episodes} episodes and {failures} of {drains} drains failed, with {kills} kills")
    return not failures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, help="the directory with bossctl")
    parser.add_argument("image", type=Path, help="an image archive with bash")
    parser.add_argument("--episodes", type=int, default=10_000)
    parser.add_argument("--quota", type=int, default=6, metavar="PODS")
    parser.add_argument("--drain-interval", type=float, default=60, metavar="SECONDS")
    parser.add_argument("--kill-interval", type=float, default=20, metavar="SECONDS")
    parser.add_argument("--cleanup-timeout", type=float, default=300, metavar="SECONDS")
    options = parser.parse_args()

    use_loopback()
    cluster, run = Cluster(options.binaries), Run()
    log(f"the logs are in {cluster.directory}, which is removed if the run passes")
    cluster.create(len(NODES))
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.bossctl, "dev", "down")
        cluster.bossctl("image", "import", options.image, "--name", "localhost/task")
        cluster.image_layers = cluster.layers()
        for index, tenant in enumerate(TENANTS):
            connection = serve(cluster, add_tenant(cluster, tenant, options.quota), 9_000 + 10 * index, stack)
            pool = ThreadPoolExecutor(3 * options.quota)
            stack.callback(pool.shutdown, cancel_futures=True)
            for seed in range(index, options.episodes, len(TENANTS)):
                pool.submit(run.episode, seed, **connection)
        has_drained = disturb(cluster, run, options)
        is_clean = wait_until(lambda: not cluster.leftovers(), options.cleanup_timeout, interval=3)
        log("nothing is left" if is_clean else "left behind:\n" + "\n".join(cluster.leftovers()))
    has_passed = all(run.results) and has_drained and is_clean
    if has_passed:
        shutil.rmtree(cluster.directory)
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
