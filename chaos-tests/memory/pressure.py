#!/usr/bin/env python3
"""Tests each step with which a node handles memory pressure.

Usage: chaos-tests/emulated-host/run chaos-tests/memory/pressure.py BINARIES CRIU
"""

import sys
from contextlib import suppress
from pathlib import Path

from host import DIR, MIB, Host, counter, run, wait_until

ALLOCATABLE_MIB = 400
SECRET_VARIABLE = [{"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "api", "key": "key"}}}]


def start(host: Host, name: str, used_mib: int, request_mib: int = 4, **spec: object) -> Path:
    """Starts a pod that uses this much memory, and returns its cgroup."""
    host.create(name, request_mib, 600, **spec)
    host.wait_ready(name)
    host.workload(name, "grow", str(used_mib))
    return next(Path("/sys/fs/cgroup").glob(f"boss-*/{host.get('pod', name)['metadata']['uid']}*"))


def swapped_mib(cgroup: Path) -> float:
    return int((cgroup / "memory.swap.current").read_text()) / MIB


def oom_kills() -> int:
    return counter("/proc/vmstat", "oom_kill")


def idle_sandboxes_are_swapped_unless_that_breaks_a_request_or_exposes_a_secret(host: Host) -> None:
    host.bossctl("secret", "create", "api", "--from-stdin", "key", stdin="value")
    within = start(host, "within", 40, request_mib=48)
    secret = start(host, "secret", 40, env=SECRET_VARIABLE)
    idle = start(host, "idle", 140, request_mib=20)
    start(host, "hog", 250)
    wait_until("the idle sandbox is swapped", lambda: swapped_mib(idle) > 100)
    assert int((idle / "memory.current").read_text()) > 16 * MIB
    services = Path("/sys/fs/cgroup/boss-services")
    programs = {Path(f"/proc/{pid}/comm").read_text() for pid in (services / "cgroup.procs").read_text().split()}
    assert programs >= {"boss-node\n", "boss-server\n"}, programs
    assert [swapped_mib(cgroup) for cgroup in (within, secret, services)] == [0, 0, 0]
    host.workload("idle", "read")

    host.bossctl("rm", "-f", "idle", "hog")
    run("swapoff", DIR / "swap")
    run(Path("/proc/sys/kernel/modprobe").read_text().strip(), "zram")
    Path("/sys/block/zram0/disksize").write_text("1G")
    run("mkswap", "/dev/zram0")
    run("swapon", "/dev/zram0")
    host.bossctl("suspend", "secret")
    wait_until("the suspended sandbox with a Secret is in zram", lambda: swapped_mib(secret) > 30)
    host.bossctl("rm", "-f", "secret")
    run("swapoff", "/dev/zram0")
    assert oom_kills() == 0


def without_swap_a_pod_that_allows_it_is_hibernated_before_any_is_killed(host: Host) -> None:
    start(host, "willing", 170, hibernation={"onPreemption": True})
    start(host, "hog", 200)
    assert host.get("pod", "willing")["spec"]["runState"] == "Hibernated"
    host.bossctl("rm", "-f", "hog")
    host.workload("willing", "read")
    assert oom_kills() == 0


def a_busy_pod_moves_to_a_node_with_free_memory(host: Host) -> None:
    start(host, "hog", 1)
    host.bossctl("uncordon", "node-2")
    host.bossctl("command", "run", "-d", "willing", "--", "/workload", "spin")
    host.workload("hog", "grow", "165")
    wait_until("the pod has moved", lambda: host.get("pod", "willing")["spec"]["nodeName"] == "node-2")
    host.workload("willing", "read")
    host.bossctl("rm", "-f", "willing")
    assert oom_kills() == 0


def new_pods_avoid_or_wait_for_a_node_that_is_short_of_memory(host: Host) -> None:
    # By requests, the second node is the fuller one.
    host.create("reserved", 100, 100, nodeSelector={"kubernetes.io/hostname": "node-2"})
    host.wait_ready("reserved")
    host.workload("hog", "grow", "170")
    host.create("placed", 4, 600)
    host.wait_ready("placed")
    assert host.get("pod", "placed")["spec"]["nodeName"] == "node-2"
    host.bossctl("cordon", "node-2")
    host.create("queued", 4, 600, queue={})
    wait_until("the queue names the reason", lambda: "MemoryPressure" in host.bossctl("queue"))


def the_oom_killer_spares_a_pod_within_its_request(host: Host) -> None:
    with suppress(RuntimeError):
        host.workload("hog", "grow", "100")
    wait_until("the pod is killed", lambda: host.get("pod", "hog")["status"]["phase"] == "Failed")
    host.workload("within", "read")
    host.wait_ready("queued")


def main(binaries: str, criu: str) -> None:
    host = Host(Path(binaries))
    host.add_swap_file(1024)
    host.start_cluster(ALLOCATABLE_MIB, nodes=2, sections=f"[providers.container]\ncriu = '{criu}'\n")
    host.bossctl("cordon", "node-2")
    # Each continues with the pods of the one before.
    for test in (
        idle_sandboxes_are_swapped_unless_that_breaks_a_request_or_exposes_a_secret,
        without_swap_a_pod_that_allows_it_is_hibernated_before_any_is_killed,
        a_busy_pod_moves_to_a_node_with_free_memory,
        new_pods_avoid_or_wait_for_a_node_that_is_short_of_memory,
        the_oom_killer_spares_a_pod_within_its_request,
    ):
        test(host)
        print("passed:", test.__name__, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
