"""Tests reverse port forwarding. chaos-tests/tests/system/reverse.rs runs each class on a suitable cluster."""

import importlib
import os
import shutil
import signal
import socket
import socketserver
import struct
import subprocess
import threading
import time
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any

from boss_sdk import ApiError, Sandbox

IMAGE = "localhost/shell:latest"
CONNECT = "busybox nc 127.0.0.1 8000"
CALL = f"echo ping | {CONNECT}"


class Echo(socketserver.ThreadingTCPServer):
    """Echoes data as it arrives, and sends a trailer after the peer's half-close."""

    daemon_threads = True
    request_queue_size = 1024

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port = self.server_address[1]
        self.trailer: Callable[[Any], str] = lambda _: "end"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        try:
            while data := request.recv(65536):
                request.sendall(data)
            request.sendall(self.trailer(client_address).encode())
        except ConnectionError:
            pass


def bossctl(line: str, code: int = 0) -> str:
    result = subprocess.run([os.environ["BOSSCTL"], *line.split()], input="", capture_output=True, text=True, check=False, timeout=60)
    assert result.returncode == code, result
    return result.stderr if code else result.stdout


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "the condition does not hold"
        time.sleep(0.05)


class Case(unittest.TestCase):
    def setUp(self) -> None:
        self.echo = Echo()

    def sandbox(self, **options: Any) -> Sandbox:
        return self.enterContext(Sandbox(IMAGE, **options))

    def start(self, line: str, last_line: str = "leads to") -> tuple[subprocess.Popen[str], list[str]]:
        process = self.enterContext(subprocess.Popen([os.environ["BOSSCTL"], *line.split()], stdout=subprocess.PIPE, text=True))
        self.addCleanup(process.kill)
        lines = []
        for printed in process.stdout or ():
            lines.append(printed.strip())
            if last_line in printed:
                return process, lines
        self.fail(f"bossctl {line} has exited")

    def assert_reaches(self, box: Sandbox) -> None:
        self.assertEqual(box.run(CALL, check=True, timeout=30).stdout, "ping\nend")


class Basics(Case):
    def test_a_sandbox_without_a_network_streams_to_the_named_port_only(self) -> None:
        box = self.sandbox(network="none")
        with box.reverse_forward(8000, self.echo.port):
            stream = box.start(CONNECT, stdin=True)
            for part in [b"first", b"second"]:
                stream.write(part)
                self.assertEqual(next(stream).data, part)
            stream.close_stdin()
            self.assertEqual(next(stream).data, b"end")
            self.assertEqual(box.run(f"busybox head -c 2000000 /dev/zero | {CONNECT} | busybox wc -c").stdout, "2000003\n")
            self.assertIn("refused", box.run(f"busybox nc 127.0.0.1 {self.echo.port}").stderr)
            self.assertIn("cannot forward", bossctl(f"ssh {box.name} -W localhost:8000", 255))
        wait_until(lambda: "refused" in box.run(CALL).stderr)

    def test_a_selector_covers_later_sandboxes_and_names_the_caller(self) -> None:
        with Sandbox.reverse_forward_all("job=a", 8000, lambda caller: None if caller.name == "banned" else self.echo.port) as forward:
            self.echo.trailer = lambda peer: getattr(forward.caller(peer), "name", "")
            for box in [self.sandbox(labels={"job": "a"}) for _ in range(2)]:
                self.assertEqual(box.run(CALL).stdout, f"ping\n{box.name}")
            self.assertEqual(box.run(f"for n in $(busybox seq 40); do {CALL} & done; wait").stdout.count("ping"), 40)
            self.assertEqual(self.sandbox(name="banned", labels={"job": "a"}).run(CALL).stdout, "")
            bossctl(f"label pod {box.name} job-")
            wait_until(lambda: "refused" in box.run(CALL).stderr)

    def test_bossctl_names_the_caller_and_ends_with_the_pod(self) -> None:
        box = self.sandbox()
        process, _ = self.start(f"port-forward --reverse --proxy-protocol {box.name} 8000:{self.echo.port}")
        box.run(f"{CALL} >/response")
        response = box.files.read("/response")
        self.assertEqual(response[:14], b"\r\n\r\n\0\r\nQUIT\n\x21\x11")
        self.assertTrue(response[28:].startswith(b"\xe0" + len(box.name).to_bytes(2) + box.name.encode()))
        self.assertEqual(response[16 + int.from_bytes(response[14:16]) :], b"ping\nend")
        with self.assertRaisesRegex(ApiError, "another reverse forward"):
            box.reverse_forward(8000, self.echo.port)
        self.assertIn("REMOTE", bossctl(f"port-forward --reverse {box.name} 0", 2))
        box.delete()
        self.assertNotEqual(process.wait(30), 0)

    def test_a_truncated_response_ends_with_a_reset(self) -> None:
        box = self.sandbox()
        target = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        target.settimeout(30)
        self.enterContext(box.reverse_forward(8000, target.getsockname()))
        process, _ = self.start(f"port-forward --reverse {box.name} 8001:{target.getsockname()[1]}")
        for port, end in [(8000, "close"), (8000, "reset"), (8001, "close"), (8001, "reset"), (8001, "kill")]:
            reader = box.start(f"busybox nc 127.0.0.1 {port} -e cat", timeout=30)
            with target.accept()[0] as connection:
                connection.sendall(b"part")
                self.assertEqual(connection.recv(4), b"part")
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", end == "reset", 0))
                if end == "kill":
                    process.kill()
                    process.wait()
            self.assertEqual(reader.wait().exit_code == 0, end == "close", (port, end))

    def test_a_revocation_closes_the_port_and_its_connections(self) -> None:
        box = self.sandbox(labels={"job": "b"})
        # The paths in the file are relative to it.
        guest = "--config " + shutil.copy(os.environ["BOSS_CONFIG"], os.environ["BOSS_CONFIG"] + ".guest")
        bossctl(f"token create --user guest --out {box.name}.token")
        bossctl(f"{guest} login --token-file {box.name}.token")
        line = f"{guest} port-forward --reverse -l job=b 8000:{self.echo.port}"
        self.assertIn("pods/exec", bossctl(line, 4))
        Path("binding.yaml").write_text(
            "{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: guest},"
            " roleRef: {kind: ClusterRole, name: edit}, subjects: [{kind: User, name: guest}]}"
        )
        bossctl("apply -f binding.yaml")
        process, _ = self.start(line)
        wait_until(lambda: box.run(CALL).stdout)
        stream = box.start(CONNECT, stdin=True, timeout=30)
        stream.write("open")
        self.assertEqual(next(stream).data, b"open")
        # The cluster must enforce the revocation without the client's help.
        process.send_signal(signal.SIGSTOP)
        bossctl("delete rolebinding guest")
        stream.wait()
        wait_until(lambda: "refused" in box.run(CALL, timeout=30).stderr)
        process.send_signal(signal.SIGCONT)
        self.assertEqual(process.wait(30), 4)


class LifeCycle(Case):
    def test_a_waiting_program_loses_its_connection_and_can_open_another(self) -> None:
        box = self.sandbox()
        self.start(f"port-forward --reverse {box.name} 8000:{self.echo.port}")
        steps: list[Callable[[], object]] = [box.hibernate, box.move]
        for step in steps:
            stream = box.start(CONNECT, stdin=True, timeout=60)
            stream.write("open")
            self.assertEqual(next(stream).data, b"open")
            step()
            self.assert_reaches(box)
            stream.wait()
        self.assert_reaches(self.enterContext(box.fork(memory=True)[0]))

    def test_forks_inherit_a_forward_and_their_source_keeps_its_connection(self) -> None:
        box = self.sandbox()
        with box.reverse_forward(8000, self.echo.port):
            stream = box.start(CONNECT, stdin=True)
            stream.write("before")
            self.assertEqual(next(stream).data, b"before")
            fork = self.enterContext(box.fork(memory=True)[0])
            stream.write("after")
            self.assertEqual(next(stream).data, b"after")
            wait_until(lambda: "nc 127" not in fork.run(["busybox", "ps"]).stdout)
            box.delete()
            self.assert_reaches(fork)
            self.assert_reaches(self.enterContext(fork.fork()[0]))

    def test_a_program_keeps_its_port_across_a_wake(self) -> None:
        box = self.sandbox(labels={"job": "c"})
        server = box.start("exec busybox nc -ll -p 8000 -e cat")
        wait_until(lambda: box.run(CALL).stdout)
        with self.assertRaisesRegex(ApiError, "in use"):
            box.reverse_forward(8000, self.echo.port)
        with self.assertLogs("boss_sdk"), Sandbox.reverse_forward_all("job=c", 8000, self.echo.port):
            box.hibernate()
            self.assertEqual(box.run(CALL).stdout, "ping\n")
            server.kill()
            wait_until(lambda: box.run(CALL).stdout == "ping\nend")

    def test_only_an_open_connection_keeps_a_sandbox_awake(self) -> None:
        box = self.sandbox(idle="1s")
        with box.reverse_forward(8000, self.echo.port):
            wait_until(lambda: "Idle" in bossctl(f"get pod {box.name}"))
            self.assert_reaches(box)
            seconds = os.environ.get("SILENT_SECONDS", "5")
            answered = threading.Event()

            def answer_late(_: Any) -> str:
                time.sleep(int(seconds))
                self.assertNotIn("Idle", bossctl(f"get pod {box.name}"))
                answered.set()
                return "late"

            self.echo.trailer = answer_late
            box.run(f"busybox setsid sh -c '{CALL} >/answer' >/dev/null 2>&1 & until [ -s /answer ]; do sleep 0.05; done")
            self.assertTrue(answered.wait(int(seconds) + 30))
            wait_until(lambda: box.files.read_text("/answer") == "ping\nlate")


class Serve(Case):
    def serve(self, port: int) -> None:
        options = f"--listen 127.0.0.1:0 --e2b-image localhost/python --docker-socket {port}.sock --reverse 8000:{port}"
        for line in self.start(f"serve {options}", "DOCKER_HOST")[1]:
            name, value = line.removeprefix("export ").split("=", 1)
            os.environ[name] = value.strip("'")

    def test_each_e2b_sandbox_reaches_the_process_that_created_it(self) -> None:
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        bossctl(f"image import {os.environ['PYTHON_IMAGE']}")
        other = Echo()
        other.trailer = lambda _: "other"
        self.serve(other.port)
        self.serve(self.echo.port)
        call = """python3 -Sc 'import socket; s = socket.create_connection(("localhost", 8000)); s.shutdown(1); print(s.recv(9))'"""

        def check(box: Any) -> None:
            self.addCleanup(box.kill)
            self.assertEqual(box.commands.run(call).stdout, "b'end'\n")

        def create_warm() -> bool:
            box = e2b.Sandbox.create(allow_internet_access=False)
            check(box)
            return "claimed-at" in bossctl(f"get pod {box.sandbox_id} -o json")

        e2b = importlib.import_module("e2b")
        wait_until(create_warm)
        box = e2b.Sandbox.create()
        box.pause()
        check(box.connect())
        check(box.fork()[0])

    def test_host_docker_internal_has_only_the_named_ports(self) -> None:
        self.serve(self.echo.port)
        for options, port, expected in [
            ([], 8000, b"end"),
            (["--add-host", "host.docker.internal:host-gateway"], 8000, b"end"),
            ([], self.echo.port, b""),
        ]:
            command = [os.environ["DOCKER"], "run", "--rm", *options, IMAGE, "busybox", "nc", "host.docker.internal", str(port)]
            result = subprocess.run(command, capture_output=True, check=False)
            self.assertEqual((result.stdout, b"refused" in result.stderr), (expected, not expected), result)


class Outage(Case):
    def test_calls_succeed_until_the_harness_stops_them(self) -> None:
        box = self.sandbox(labels={"job": "d"})
        self.start(f"port-forward --reverse {box.name} 8001:{self.echo.port}")
        with Sandbox.reverse_forward_all("job=d", 8000, self.echo.port):
            box.start(
                "while :; do for port in 8000 8001; do"
                ' until [ "$(busybox nc 127.0.0.1 $port 2>>/errors </dev/null)" = end ]; do sleep 0.05; done;'
                " done; busybox touch /called; sleep 0.05; done"
            )
            while not Path("stop").exists():
                errors = box.run("until busybox rm /called; do sleep 0.05; done; cat /errors").stdout
                print("refused" if "refused" in errors else "called", flush=True)


if __name__ == "__main__":
    unittest.main()
