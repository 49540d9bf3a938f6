"""The SDK on a real cluster. The system test `python::` runs this with the built wheel."""

import dataclasses
import http.client
import os
import tempfile
import threading
import time
import unittest
from pathlib import Path
from unittest import mock
from urllib.parse import urlsplit

import boss_sdk as boss
from boss_sdk import Sandbox
from boss_sdk._commands import build_spec

IMAGE = "localhost/shell:latest"


class SharedSandbox(unittest.TestCase):
    box: Sandbox

    @classmethod
    def setUpClass(cls) -> None:
        cls.box = cls.enterClassContext(Sandbox(IMAGE, network="none", env={"A": "box"}, labels={"test": "one"}))

    def test_a_nonzero_exit_code_is_returned_and_not_raised(self) -> None:
        result = self.box.run("echo $A $B; echo é >&2; pwd; exit 3", env={"B": "run"}, cwd="/bin")
        self.assertEqual((result.exit_code, result.stderr), (3, "é\n"))
        self.assertRegex(result.stdout, "^box run\n.*/bin\n$")
        self.assertEqual(self.box.run(["no-such-program"]).exit_code, 127)
        self.assertRaisesRegex(boss.ApiError, "/missing", self.box.run, "true", cwd="/missing")
        with self.assertRaises(boss.CommandFailed) as failed:
            self.box.run("exit 4", check=True)
        self.assertEqual(failed.exception.result.exit_code, 4)

    def test_a_deleted_sandbox_has_a_record(self) -> None:
        with Sandbox(IMAGE, network="none", labels={"test": "record"}) as box:
            box.run("echo failing; exit 3")
        with boss.Client() as client:
            (listed,) = client.history("test=record")
            record = client.sandbox_record(listed.id)
            self.assertRaises(boss.NotFound, client.sandbox_record, "never-created")
        self.assertEqual((record.name, record.reason, record.events[0].type), (box.name, "Deleted", "Created"))
        self.assertEqual((record.commands[-1].exit_code, record.commands[-1].output), (3, b"failing\n"))

    def test_a_timeout_keeps_the_output(self) -> None:
        with self.assertRaises(boss.CommandTimeout) as timed_out:
            self.box.run("echo begun; sleep 600", timeout="1s")
        self.assertEqual(timed_out.exception.result.stdout, "begun\n")

    def test_input_and_output_are_streamed(self) -> None:
        data = os.urandom(5 << 18)
        self.assertEqual(self.box.run("cat", input=data).stdout_bytes, data)
        self.assertEqual(self.box.run("true", input=data).exit_code, 0)
        with self.assertRaises(boss.OutputLost):
            self.box.run("while echo more; do :; done", limit=1000)
        cat = self.box.start("cat", stdin=True)
        cat.write("one\n")
        self.assertEqual(next(cat).data, b"one\n")
        self.assertLessEqual({"@main", cat.id}, {process.id for process in self.box.processes() if process.is_running})
        cat.kill()
        self.assertEqual(cat.wait().exit_code, 137)
        self.assertEqual(Sandbox.get(self.box.name).command(cat.id).wait().stdout, "one\n")

    def test_an_unread_command_waits_only_with_backpressure_and_a_handle(self) -> None:
        size = 40 << 20
        kept = self.box.start(f"busybox head -c {size} /dev/zero", backpressure=True)
        self.box.start(f"busybox head -c {size} /dev/zero; echo > /dropped", backpressure=True)
        unread = self.box.start(f"busybox head -c {size} /dev/zero; echo > /unread")
        self.box.run("until test -e /dropped -a -e /unread; do sleep 0.05; done", timeout="60s")
        self.assertEqual(sum(len(output.data) for output in kept), size)
        self.assertRaises(boss.OutputLost, unread.wait)

    def test_files(self) -> None:
        files = self.box.files
        data = os.urandom(3 << 20)
        files.write("/d/e/f", data, mode=0o600)
        files.mkdir("/d/e")
        files.move("/d/e/f", "/d/g")
        self.assertEqual([(info.path, info.type) for info in files.list("/d")], [("/d/e", "directory"), ("/d/g", "file")])
        with tempfile.NamedTemporaryFile() as local:
            files.download("/d/g", local.name)
            self.assertRaises(boss.FileError, files.download, "/d", local.name)
            self.assertRaises(boss.FileError, files.download, "/dev/null", local.name)
            files.upload(local.name, "/d/h")
        self.assertEqual(files.read("/d/h"), data)
        with self.assertRaises(boss.FileError) as refused:
            files.write("/d/g/below", data)
        self.assertEqual(refused.exception.reason, "NOT_A_DIRECTORY")
        files.remove("/d", recursive=True)
        self.assertRaises(boss.NoSuchFile, files.read, "/d/g")

    def test_changes_are_watched_until_the_watch_is_closed(self) -> None:
        files = self.box.files
        self.assertRaises(boss.NoSuchFile, files.watch, "/watched")
        files.mkdir("/watched/deep")
        with files.watch("/watched", recursive=True) as changes:
            files.mkdir("/watched/deep/new")
            self.assertEqual(next(changes), boss.FileEvent("deep/new", "create"))
            threading.Timer(0.05, changes.close).start()
            self.assertLessEqual({event.path for event in changes}, {"deep/new"})

    def test_a_start_that_began_before_the_node_booted_is_not_run(self) -> None:
        command = boss.AsyncCommand(self.box._inner._pod, spec=build_spec("echo > /twice", None, "", "", None, False))
        command._created_at -= time.clock_gettime(time.CLOCK_BOOTTIME) + 3600
        self.assertRaisesRegex(boss.ApiError, "may have run", boss.Command._wrap(command).wait)
        self.assertRaises(boss.NoSuchFile, self.box.files.stat, "/twice")

    def test_ports(self) -> None:
        self.box.files.write("/www/index.html", "served")
        self.box.run("busybox httpd -p 8080 -h /www >/dev/null 2>&1", check=True)
        direct = http.client.HTTPConnection("sandbox")
        direct.sock = self.box.connect(8080)
        direct.request("GET", "/")
        self.assertEqual(direct.getresponse().read(), b"served")
        self.assertRaises(boss.BossError, self.box.connect, 8081)
        url = urlsplit(self.box.url(8080))
        proxy = http.client.HTTPConnection(os.environ["PROXY_ADDRESS"])
        self.addCleanup(proxy.close)
        proxy.request("GET", f"/?{url.query}", headers={"Host": url.netloc})
        self.assertEqual(proxy.getresponse().read(), b"served")

    def test_a_service_account_directory_configures_a_client(self) -> None:
        config, directory = boss.Config.load(), Path(self.enterContext(tempfile.TemporaryDirectory()))
        files = {"servers": "\n".join(config.servers), "ca.crt": config.ca.decode(), "namespace": "default"}
        for name, text in {**files, "token": os.environ["ADMIN_TOKEN"]}.items():
            (directory / name).write_text(text)
        with mock.patch.dict(os.environ, BOSS_CONFIG="", BOSS_ACCOUNT_DIR=str(directory)):
            account = boss.Config.load()
        with boss.Client(account) as client:
            self.assertEqual([box.name for box in Sandbox.list("test=one", client=client)], [self.box.name])
            self.assertTrue(any(row.name == "container" and row.nodes_available for row in client.classes()))
        with boss.Client(dataclasses.replace(account, token_file=None, token="wrong")) as client:
            self.assertRaises(boss.PermissionDenied, client.classes)


class Lifecycle(unittest.TestCase):
    def test_a_snapshot_starts_a_new_sandbox_and_restores_the_original(self) -> None:
        with Sandbox(IMAGE) as box:
            box.files.write("/state", "saved")
            snapshot = box.snapshot(expires="5m")
            box.files.write("/state", "changed")
            with Sandbox(snapshot=snapshot) as copy:
                self.assertEqual(copy.files.read_text("/state"), "saved")
            reader, writer, deleter = (Sandbox.get(box.name) for _ in range(3))
            sleeping = box.start("sleep 600")
            box.restore(snapshot)
            self.assertRaises(boss.InfrastructureError, sleeping.wait)
            self.assertEqual(box.run("cat /state").stdout, "saved")
            self.assertEqual(reader.run("cat /state").stdout, "saved")
            writer.set_expiry("5m")
            deleter.delete()
            self.assertRaises(boss.InfrastructureError, box.fork)

    def test_a_fork_has_the_labels_of_its_source_and_of_the_request(self) -> None:
        with Sandbox(IMAGE, labels={"app": "web"}) as box, box.fork(labels={"try": "1"})[0] as fork:
            expected = {"app": "web", "try": "1", "boss.dev/forked-from": box.name}
            self.assertEqual(fork.manifest()["metadata"]["labels"], expected)

    def test_a_suspended_sandbox_keeps_its_processes(self) -> None:
        with Sandbox(IMAGE) as box:
            cat = box.start("cat", stdin=True)
            box.suspend()
            self.assertRaisesRegex(boss.ApiError, "suspended", box.run, "true")
            box.resume()
            box.resume()
            cat.write("awake\n")
            self.assertEqual(next(cat).data, b"awake\n")

    def test_an_expired_sandbox_raises_an_infrastructure_error(self) -> None:
        with Sandbox(IMAGE) as box:
            sleeping, changes = box.start("sleep 600"), box.files.watch("/bin")
            box.set_expiry("1s")
            self.assertRaises(boss.InfrastructureError, next, changes)
            with self.assertRaises(boss.InfrastructureError) as ended:
                sleeping.wait()
            self.assertEqual(ended.exception.reason, "Expired")
            self.assertRaises(boss.InfrastructureError, box.run, "true")

    def test_a_failed_start_deletes_all_sandboxes(self) -> None:
        with self.assertRaises(boss.NotStarted) as failed:
            Sandbox.create_many(3, IMAGE, labels={"test": "nowhere"}, spec={"nodeSelector": {"no": "node"}})
        self.assertEqual(failed.exception.reason, "Unschedulable")
        self.assertEqual(Sandbox.list("test=nowhere"), [])

    def test_the_error_for_invalid_input_names_the_option(self) -> None:
        started = time.monotonic()
        self.assertRaisesRegex(ValueError, "image", Sandbox, "")
        self.assertRaisesRegex(TypeError, "egres", Sandbox, IMAGE, egres=["a"])
        self.assertRaisesRegex(ValueError, "egress", Sandbox, pool="warm", egress=["example.com"])
        self.assertRaisesRegex(ValueError, "soon", Sandbox, IMAGE, expires="soon")
        self.assertRaisesRegex(ValueError, "nodeSelecter", Sandbox, IMAGE, spec={"nodeSelecter": {}})
        self.assertRaisesRegex(boss.ApiError, "memory", Sandbox, IMAGE, memory="much")
        self.assertRaises(boss.NotFound, Sandbox, pool="missing")
        self.assertLess(time.monotonic() - started, 30, "a rejected request was retried")


if __name__ == "__main__":
    unittest.main()
