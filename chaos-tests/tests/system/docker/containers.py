"""Tests containers with docker-py. The argument is an image with a shell."""

import io
import sys
import tarfile
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import docker

IMAGE = sys.argv.pop(1)
CLIENT = docker.from_env(timeout=120)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


def state(container: Any) -> Any:
    return CLIENT.api.inspect_container(container.id)["State"]


class Containers(unittest.TestCase):
    def start(self, script: str = "exec sleep 600", **options: object) -> Any:
        container = CLIENT.containers.run(IMAGE, ["sh", "-c", script], detach=True, **options)
        self.addCleanup(container.remove, force=True)
        return container

    def test_concurrent_execs_return_all_output_and_their_exit_codes(self) -> None:
        container = self.start()

        def run(code: int) -> None:
            result = container.exec_run(["sh", "-c", f"echo out; echo err >&2; exit {code}"], demux=True)
            self.assertEqual(tuple(result), (code, (b"out\n", b"err\n")))

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(run, range(16)))
        self.assertIn(container.exec_run("true", workdir="/missing").exit_code, (126, 127))

    def test_an_exec_that_cannot_start_has_dockers_message_and_a_second_start_runs_nothing(self) -> None:
        container = self.start()
        self.assertTrue(container.exec_run("/etc/passwd").output.startswith(b"OCI runtime exec failed"))
        instance = CLIENT.api.exec_create(container.id, ["sh", "-c", "echo ran >>/runs"])
        for _ in range(2):
            CLIENT.api.exec_start(instance, tty=True)
        self.assertEqual(container.exec_run("cat /runs").output, b"ran\n")

    def test_a_restart_keeps_an_auto_remove_container_and_a_kill_removes_it(self) -> None:
        container = CLIENT.containers.run(IMAGE, "sleep 600", detach=True, auto_remove=True)
        container.restart(timeout=0)
        self.assertEqual(state(container)["Status"], "running")
        # The kernel sets the command line only at the end of execve.
        wait_until(lambda: "sleep 600" in [row[-1] for row in container.top()["Processes"]])
        container.pause()
        self.assertEqual(state(container)["Status"], "paused")
        container.unpause()
        container.kill()
        wait_until(lambda: not CLIENT.api.containers(all=True, filters={"id": container.id}))

    def test_an_update_changes_limits_without_a_restart(self) -> None:
        container = self.start()
        pid = state(container)["Pid"]
        container.update(mem_limit="96m", memswap_limit="96m", cpu_quota=50_000)
        for options in ({"mem_limit": "1m"}, {"mem_limit": "64m", "mem_reservation": "80m"}):
            with self.assertRaises(docker.errors.APIError) as raised:
                container.update(**options)
            self.assertEqual(raised.exception.status_code, 400)
        container.reload()
        self.assertEqual([container.attrs["HostConfig"][name] for name in ("Memory", "CpuQuota")], [96 << 20, 50_000])
        self.assertEqual(container.stats(stream=False)["memory_stats"]["limit"], 96 << 20)
        self.assertEqual(state(container)["Pid"], pid)

    def test_a_signal_reaches_the_main_process(self) -> None:
        container = self.start("trap 'exit 7' USR1; echo ready; sleep 600 & wait", mem_limit="64m")
        wait_until(container.logs)
        stats = container.stats(stream=False)
        self.assertGreater(stats["memory_stats"]["usage"], 0)
        self.assertEqual([entry["op"] for entry in stats["blkio_stats"]["io_service_bytes_recursive"]], ["read", "write"])
        self.assertIn("tx_bytes", stats["networks"]["eth0"])
        container.kill("USR1")
        self.assertEqual(container.wait()["StatusCode"], 7)

    def test_a_compressed_archive_is_unpacked_as_root_and_the_health_check_sees_it(self) -> None:
        container = self.start(user="1000", healthcheck={"test": "test -e /ready", "interval": 10**9})
        self.assertNotEqual(state(container)["Health"]["Status"], "healthy")
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w:gz") as tar:
            tar.addfile(tarfile.TarInfo("ready"))
        container.put_archive("/", archive.getvalue())
        wait_until(lambda: state(container)["Health"]["Status"] == "healthy")
        chunks, _ = container.get_archive("/ready")
        with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
            self.assertEqual(tar.getnames(), ["ready"])


unittest.main(warnings="ignore")
