#!/usr/bin/env python3
"""Tests each step with which a node handles memory pressure, and resizing on cgroup v2.

Usage: chaos-tests/emulated-host/run chaos-tests/memory/pressure.py BINARIES CRIU [PART_OF_A_TEST_NAME...]
"""

import json
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from host import MIB, Host, counter, failure, run, wait_until

ALLOCATABLE_MIB = 640
# With this much free, the node is short of memory, but does not have the condition MemoryPressure yet.
SHORT_MIB = 38
SECRET = "the-value-of-a-secret"
LITERAL = "the-value-of-a-literal"
SECRET_VARIABLE = [{"name": "MARKER", "valueFrom": {"secretKeyRef": {"name": "api", "key": "key"}}}]
TESTS: list[Callable[[Host], None]] = []


def test(function: Callable[[Host], None]) -> None:
    TESTS.append(function)


def start(host: Host, name: str, used_mib: int, request_mib: int = 4, **spec: object) -> Path:
    """Starts a pod that uses this much memory, and returns its cgroup."""
    host.create(name, request_mib, 1000, **spec)
    host.wait_ready(name)
    host.workload(name, "grow", str(used_mib))
    return host.cgroup(name)


def mib(file: Path) -> int:
    return int(file.read_text()) // MIB


def make_memory_short(host: Host) -> None:
    node = start(host, "hog", 400).parent
    host.workload("hog", "grow", str(ALLOCATABLE_MIB - SHORT_MIB - counter(node / "memory.stat", "anon") // MIB - 1))
    wait_until("memory is short", lambda: host.metric("memory_available_bytes") <= ALLOCATABLE_MIB * MIB / 16)


def assert_undisturbed(host: Host, name: str) -> None:
    """Checks that a pod was never swapped, throttled, hibernated or killed."""
    cgroup = host.cgroup(name)
    assert (cgroup / "memory.swap.current").read_text() == "0\n"
    assert counter(cgroup / "memory.events", "high") == 0
    assert host.get("pod", name)["spec"].get("runState", "Running") == "Running"
    host.workload(name, "read")


@test
def a_resize_changes_the_cgroup_unless_the_container_uses_more_than_the_new_limit(host: Host) -> None:
    cgroup = start(host, "resized", 30)

    def settings() -> list[str]:
        return [(cgroup / name).read_text().split()[0] for name in ("memory.max", "cpu.max", "cpu.weight")]

    host.bossctl("resize", "resized", "--memory=64m", "--cpus=0.5", "--cpu-request=0.2")
    assert settings() == [str(64 * MIB), "50000", "20"]
    assert "too much for a limit of 16 MiB" in failure(lambda: host.bossctl("resize", "resized", "--memory=16m", "--cpus=0.3"))
    assert settings() == [str(64 * MIB), "50000", "20"]
    host.bossctl("resize", "resized", "--memory=0", "--cpus=0")
    assert settings() == ["max", "max", "20"]
    host.workload("resized", "grow", "60")
    host.bossctl("resize", "resized", "--memory=128m")
    failure(lambda: host.workload("resized", "grow", "60"))
    wait_until("the new limit is enforced", lambda: "OOMKilled" in json.dumps(host.get("pod", "resized")["status"]))


@test
def an_idle_sandbox_is_swapped_down_to_its_request_and_keeps_its_connections(host: Host) -> None:
    host.add_swap_file(1024)
    start(host, "within", 40, request_mib=48)
    idle = start(host, "idle", 200, request_mib=20)
    command = [str(host.binaries / "bossctl"), "exec", "-i", "idle", "--", "/workload", "echo"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as echo:
        assert echo.stdin and echo.stdout
        echo.stdin.write(b"a")
        assert echo.stdout.read(1) == b"a"
        start(host, "hog", 500)
        wait_until("the idle sandbox is swapped", lambda: mib(idle / "memory.swap.current") > 150)
        assert mib(idle / "memory.current") >= 16
        assert echo.communicate(b"b")[0] == b"b"
    assert "too much" in failure(lambda: host.bossctl("resize", "idle", "--memory=128m"))
    host.workload("idle", "read")
    host.workload("hog", "read")
    assert_undisturbed(host, "within")


@test
def secrets_do_not_reach_unencrypted_swap(host: Host) -> None:
    file = host.add_swap_file(256, readable=True)
    secret = start(host, "secret", 300, env=SECRET_VARIABLE)
    host.bossctl("suspend", "secret")
    literal = start(host, "literal", 400, env=[{"name": "MARKER", "value": LITERAL}])
    wait_until("the other sandbox is swapped", lambda: mib(literal / "memory.swap.current") > 100)
    services = Path("/sys/fs/cgroup/boss-services")
    programs = {Path(f"/proc/{pid}/comm").read_text() for pid in (services / "cgroup.procs").read_text().split()}
    assert programs >= {"boss-node\n", "boss-server\n"}, programs
    assert [(cgroup / "memory.swap.max").read_text() for cgroup in (secret, services)] == ["0\n"] * 2
    content = file.read_bytes()
    assert LITERAL.encode() in content and SECRET.encode() not in content


@test
def a_sandbox_with_a_secret_is_swapped_to_zram(host: Host) -> None:
    run(Path("/proc/sys/kernel/modprobe").read_text().strip(), "zram")
    Path("/sys/block/zram0/disksize").write_text("1G")
    host.add_swap(Path("/dev/zram0"))
    secret = start(host, "secret", 40, env=SECRET_VARIABLE)
    start(host, "hog", 540, request_mib=560)
    wait_until("the sandbox is in zram", lambda: mib(secret / "memory.swap.current") > 20)
    host.workload("secret", "read")


@test
def new_pods_avoid_a_node_that_is_short_of_memory(host: Host) -> None:
    make_memory_short(host)
    host.bossctl("uncordon", "node-2")
    # By requests and by pods, the second node is the fuller one.
    host.create("reserved", 300, 300, nodeSelector={"kubernetes.io/hostname": "node-2"})
    host.wait_ready("reserved")
    for name in ("first", "second"):
        host.create(name, 4, 600)
        host.wait_ready(name)
        assert host.get("pod", name)["spec"]["nodeName"] == "node-2"


@test
def a_node_that_is_short_of_memory_delays_starts_and_admits_no_queued_pod(host: Host) -> None:
    make_memory_short(host)
    before = host.metric("delayed_starts_total")
    host.create("guaranteed", 16, 16)
    host.wait_ready("guaranteed")
    assert host.metric("delayed_starts_total") == before
    names = [f"delayed-{number}" for number in range(4)]
    began = time.monotonic()
    for name in names:
        host.create(name, 4, 600)
    host.wait_ready(names[-1])
    assert time.monotonic() - began >= len(names)
    assert host.metric("delayed_starts_total") == before + len(names)

    host.create("queued", 4, 600, queue={})
    host.create("later", 16, 16)
    host.wait_ready("later")
    assert not host.get("pod", "queued")["spec"].get("nodeName")
    # This frees memory without changing any object.
    host.add_swap_file(1024)
    host.wait_ready("queued")


@test
def without_swap_a_pod_that_allows_it_is_hibernated_until_its_memory_fits_again(host: Host) -> None:
    start(host, "within", 40, request_mib=48, hibernation={"onPreemption": True})
    start(host, "victim", 120, hibernation={"onPreemption": True})
    start(host, "hog", 520)
    assert host.get("pod", "victim")["spec"]["runState"] == "Hibernated"
    assert "the pod is hibernated: node node-1 is short of memory" in host.bossctl("events")
    assert host.get("pod", "victim")["spec"]["queue"]["resume"]
    with ThreadPoolExecutor() as pool:
        first = pool.submit(host.workload, "victim", "read")
        try:
            wait_until("the node has found no room", lambda: "too little free memory" in host.bossctl("events"))
            second = pool.submit(host.workload, "victim", "read")
            assert_undisturbed(host, "within")
            host.workload("hog", "read")
            assert not first.done() and not second.done()
        finally:
            host.bossctl("rm", "-f", "hog")
        first.result()
        second.result()


@test
def an_idle_pod_is_hibernated_to_make_room_for_one_that_wakes(host: Host) -> None:
    start(host, "waking", 80)
    host.bossctl("suspend", "--hibernate", "waking")
    start(host, "hog", 490)
    start(host, "victim", 80, hibernation={"onPreemption": True})
    # On a slow host, the command gives up before the checkpoint is written. The wake continues.
    with suppress(RuntimeError):
        host.workload("waking", "read")
    host.wait_ready("waking")
    host.workload("waking", "read")
    assert host.get("pod", "victim")["spec"]["runState"] == "Hibernated"
    host.workload("hog", "read")


@test
def a_command_makes_room_for_a_pod_that_pressure_has_hibernated_and_other_pods_resume_by_themselves(host: Host) -> None:
    def hibernated() -> list[str]:
        return [pod["metadata"]["name"] for pod in host.get("pods")["items"] if pod["status"].get("sandboxState") == "Hibernated"]

    start(host, "hog", 460)
    for name in ("first", "second"):
        start(host, name, 75, hibernation={"onPreemption": True})
    wait_until("a pod is hibernated", hibernated)
    called = hibernated()[0]
    other = "second" if called == "first" else "first"
    with ThreadPoolExecutor() as pool:
        command = pool.submit(host.workload, called, "read")
        try:
            wait_until("the command has ended", command.done)
            assert hibernated() == [other]
        finally:
            host.bossctl("rm", "-f", "hog")
        command.result()
    host.wait_ready(other)
    host.workload(other, "read")


@test
def a_busy_pod_moves_to_a_node_with_free_memory(host: Host) -> None:
    start(host, "victim", 80, hibernation={"onPreemption": True})
    start(host, "hog", 300)
    host.bossctl("uncordon", "node-2")
    host.bossctl("command", "run", "-d", "victim", "--", "/workload", "spin")
    host.workload("hog", "grow", "280")
    wait_until("the pod has moved", lambda: host.get("pod", "victim")["spec"].get("nodeName") == "node-2")
    host.wait_ready("victim")
    host.workload("victim", "read")


@test
def the_oom_killer_spares_larger_pods_within_their_original_or_resized_requests(host: Host) -> None:
    start(host, "within", 250, request_mib=260)
    start(host, "resized", 250)
    host.bossctl("resize", "resized", "--memory-request=260m")
    start(host, "hog", 1)
    failure(lambda: host.workload("hog", "grow", "200"))
    wait_until("the pod is killed", lambda: "OOMKilled" in json.dumps(host.get("pod", "hog")["status"]))
    assert_undisturbed(host, "within")
    assert_undisturbed(host, "resized")


def reset(host: Host) -> None:
    """Leaves no pod, no swap, and one schedulable node."""
    if names := [pod["metadata"]["name"] for pod in host.get("pods").get("items", [])]:
        host.bossctl("rm", "-f", *names)
    host.remove_swap()
    host.bossctl("cordon", "node-2")


def main(binaries: str, criu: str, *filters: str) -> bool:
    host = Host(Path(binaries))
    # Without systemd, servers and agents protect themselves only if they start with unencrypted swap.
    host.add_swap_file(16)
    host.start_cluster(ALLOCATABLE_MIB, nodes=2, sections=f"[providers.container]\ncriu = '{criu}'\n")
    host.bossctl("secret", "create", "api", "--from-stdin", "key", stdin=SECRET)
    has_failed = False
    for function in TESTS:
        if filters and not any(part in function.__name__ for part in filters):
            continue
        reset(host)
        began = time.monotonic()
        try:
            function(host)
            print(f"passed in {time.monotonic() - began:.0f} s: {function.__name__}", flush=True)
        except (AssertionError, RuntimeError, OSError):
            has_failed = True
            print(f"FAILED: {function.__name__}", traceback.format_exc(), host.bossctl("get", "pods"), sep="\n", flush=True)
    return has_failed


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) > 2 else __doc__)
