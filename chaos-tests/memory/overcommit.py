#!/usr/bin/env python3
"""Measures sandboxes that have touched six times the node's memory, with a twentieth of them active at a time.

Usage: chaos-tests/emulated-host/run chaos-tests/memory/overcommit.py BINARIES [SECONDS]

Each command reads all memory of a random sandbox. Exits with 1 if a sandbox was killed or a command failed.
"""

import os
import random
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from host import DIR, MIB, Host, counter

ALLOCATABLE_MIB = 1024
SANDBOXES = 40
SANDBOX_MIB = 154
ACTIVE = SANDBOXES // 20
# One in this many commands is followed by a read from the disk, which so has the same competition.
DISK_READ_INTERVAL = 4


def read_from_disk(file: Path) -> float:
    """Returns the seconds that it takes to read a file into the page cache."""
    buffer = bytearray(MIB)
    with file.open("rb", buffering=0) as reader:
        start = time.monotonic()
        while reader.readinto(buffer):
            pass
        seconds = time.monotonic() - start
        os.posix_fadvise(reader.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return seconds


def cpu_ticks() -> list[int]:
    return [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]


def main(binaries: str, seconds: str = "600") -> bool:
    host = Host(Path(binaries))
    host.add_swap_file(16 * ALLOCATABLE_MIB)
    host.start_cluster(ALLOCATABLE_MIB)
    shares = [[f"sandbox-{number}" for number in range(first, SANDBOXES, ACTIVE)] for first in range(ACTIVE)]
    failures: list[RuntimeError] = []
    waits: list[float] = []
    disk_reads: list[float] = []

    def fill(names: list[str]) -> None:
        for name in names:
            try:
                host.create(name, request_mib=4, limit_mib=512)
                host.wait_ready(name)
                print(f"{name} grew in {host.workload(name, 'grow', str(SANDBOX_MIB)):.1f} s", flush=True)
            except RuntimeError as error:
                print(error, flush=True)
                failures.append(error)

    def use(names: list[str]) -> None:
        file = DIR / names[0]
        file.write_bytes(os.urandom(MIB) * SANDBOX_MIB)
        os.sync()
        read_from_disk(file)
        generator = random.Random(names[0])
        end = time.monotonic() + int(seconds)
        while time.monotonic() < end:
            for name in generator.choices(names, k=DISK_READ_INTERVAL):
                try:
                    waits.append(host.workload(name, "read"))
                except RuntimeError as error:
                    failures.append(error)
            disk_reads.append(read_from_disk(file))
            print(f"latest waits {waits[-DISK_READ_INTERVAL:]}, disk {disk_reads[-1]:.2f}", flush=True)

    with ThreadPoolExecutor(ACTIVE) as pool:
        list(pool.map(fill, shares))
        before = cpu_ticks()
        list(pool.map(use, shares))
        ticks = [end - start for start, end in zip(before, cpu_ticks(), strict=True)]

    lost = sum(pod["status"]["phase"] != "Running" for pod in host.get("pods")["items"])
    kills = counter("/proc/vmstat", "oom_kill")
    print(f"{kills} OOM kills; {lost} of {SANDBOXES} sandboxes are not running")
    print(f"{len(failures)} commands failed, and {len(waits)} succeeded", *failures[:3], sep="\n")
    if kills or len(waits) < 2:
        return True
    disk = statistics.median(disk_reads)
    deciles = statistics.quantiles(waits, n=10)
    print(f"reading {SANDBOX_MIB} MiB from the disk: median {disk:.2f} s")
    print(f"waiting for memory: median {deciles[4]:.2f} s, 90th percentile {deciles[8]:.2f} s")
    print(f"{sum(wait > 2 * disk for wait in waits) / len(waits):.1%} waited more than twice the time of the disk")
    _, _, system, idle, iowait, *_ = ticks
    print(f"CPU time: {system / sum(ticks):.0%} in the kernel, {(idle + iowait) / sum(ticks):.0%} idle or waiting for the disk")
    return bool(lost or failures)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) > 1 else __doc__)
