"""Tests E2B's Python SDKs against Boss. The argument names the test class to run."""

import asyncio
import http.client
import io
import json
import os
import pathlib
import re
import socket
import ssl
import subprocess
import tempfile
import time
import unittest
import urllib.error
import urllib.request
from typing import Any

import e2b
from e2b_code_interpreter import Sandbox

IMAGE = "localhost/python:latest"


def eventually(predicate):
    deadline = time.monotonic() + 40
    while not (result := predicate()):
        assert time.monotonic() < deadline, "timed out waiting for the condition"
        time.sleep(0.05)
    return result


def fetch(url, headers=None, data=None):
    """Returns the status and the body of the response."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, data, headers or {})) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


def bossctl(*args):
    subprocess.run([os.environ["BOSSCTL"], *args], check=True)


def listed(**query):
    pages, found = Sandbox.list(e2b.SandboxQuery(**query), limit=1), []
    while pages.has_next:
        found += [item.sandbox_id for item in pages.next_items()]
    return found


class Case(unittest.TestCase):
    def create(self, *args, **options):
        box = Sandbox.create(*args, **options)
        self.addCleanup(box.kill)
        return box

    def serve(self, box, **headers):
        """The status of a request to a server that listens on the sandbox's loopback address."""
        return fetch(os.environ["E2B_SANDBOX_URL"], {"Host": box.get_host(8000), **headers})[0]


class SlowReader(Case):
    def test_the_starter_gets_all_output_and_a_slow_reader_is_told_what_it_missed(self):
        commands, size = self.create().commands, 70_000_000
        script = f"read go; yes $(printf %0999d 0) | head -c {size}"
        job = commands.run(script, background=True, stdin=True, timeout=0)
        reader = commands.connect(job.pid, timeout=0)
        commands.send_stdin(job.pid, "\n")
        self.assertEqual(len(job.wait().stdout), size)
        result = reader.wait()
        skipped = re.findall(r"\[boss: (\d+) bytes of output were skipped\]", result.stderr)
        self.assertTrue(skipped)
        self.assertEqual(len(result.stdout) + sum(map(int, skipped)), size)


class Inside(Case):
    box: Sandbox

    @classmethod
    def setUpClass(cls):
        cls.box = Sandbox.create(envs={"GIVEN": "$(kept)"})
        cls.addClassCleanup(cls.box.kill)

    def test_a_command_has_its_user_directory_variables_and_exit_code(self):
        run = self.box.commands.run
        self.assertEqual(run('echo $(whoami) $PWD "$GIVEN" $MORE', envs={"MORE": "ä"}).stdout, "user /home/user $(kept) ä\n")
        self.assertEqual(run("echo $E2B_SANDBOX $E2B_SANDBOX_ID").stdout, f"true {self.box.sandbox_id}\n")
        self.assertEqual(run("test -O . -a -G . && echo $(</etc/sudoers.d/user)").stdout, "user ALL=(ALL:ALL) NOPASSWD: ALL\n")
        self.assertEqual(run("whoami; pwd", user="root", cwd="/tmp").stdout, "root\n/tmp\n")
        with self.assertRaises(e2b.CommandExitException) as failed:
            run("echo bad >&2; exit 3")
        self.assertEqual((failed.exception.exit_code, failed.exception.stderr), (3, "bad\n"))
        self.assertRaises(e2b.InvalidArgumentException, run, "true", cwd="/missing")
        self.assertRaises(e2b.TimeoutException, run, "sleep 600", timeout=1)
        eventually(lambda: not any("sleep 600" in process.args for process in self.box.commands.list()))

    def test_a_background_command_can_be_listed_sent_input_and_killed(self):
        commands = self.box.commands
        cat = commands.run("cat", background=True, stdin=True)
        self.assertIn(cat.pid, [process.pid for process in commands.list()])
        again = commands.connect(cat.pid)
        commands.send_stdin(cat.pid, "fed\n")
        commands.close_stdin(cat.pid)
        self.assertEqual((cat.wait().stdout, again.wait().stdout), ("fed\n", "fed\n"))
        sleeper = commands.run("sleep 601", background=True)
        self.assertEqual((sleeper.kill(), commands.kill(999_999)), (True, False))
        with self.assertRaises(e2b.CommandExitException) as killed:
            sleeper.wait()
        self.assertEqual(killed.exception.exit_code, -1)

    def test_a_terminal_is_resized_and_typed_into(self):
        pty, shown = self.box.pty, bytearray()
        shell = pty.create(e2b.PtySize(rows=10, cols=20))
        pty.resize(shell.pid, e2b.PtySize(rows=33, cols=77))
        pty.send_stdin(shell.pid, b"stty size; exit\n")
        shell.wait(on_pty=shown.extend)
        self.assertIn(b"33 77", shown)

    def test_files_are_written_read_listed_moved_and_removed(self):
        files, blob = self.box.files, os.urandom(3 << 20)
        self.assertEqual(files.write("a/b ü.txt", "text").path, "/home/user/a/b ü.txt")
        files.write("/srv/blob", io.BytesIO(blob), gzip=True)
        files.write_files([{"path": "a/c/1", "data": "1"}, {"path": "~/a/c/2", "data": b""}])
        self.assertEqual((files.read("~/a/b ü.txt"), bytes(files.read("/srv/blob", format="bytes"))), ("text", blob))
        self.assertEqual([entry.name for entry in files.list("a", depth=2)], ["b ü.txt", "c", "1", "2"])
        info = files.get_info("a/c")
        self.assertEqual((info.type, info.owner, info.permissions), (e2b.FileType.DIR, "user", "drwxr-xr-x"))
        self.assertEqual((files.make_dir("a/d"), files.make_dir("a/d")), (True, False))
        self.assertEqual(files.rename("a/c", "a/e").name, "e")
        self.assertRaises(e2b.InvalidArgumentException, files.read, "a")
        self.assertRaisesRegex(e2b.InvalidArgumentException, "source", files.rename, "", "/tmp/home")
        odd = ["a/one\\two", "a/last\\"]
        files.write_files([{"path": path, "data": path} for path in odd])
        self.assertEqual([files.read(path) for path in odd], odd)
        files.remove("a")
        self.assertFalse(files.exists("a"))
        self.assertRaises(e2b.NotFoundException, files.read, "a/e/1")

    def test_a_signed_link_opens_its_own_file_only(self):
        self.box.files.write("linked", "secret")
        link = self.box.download_url("linked", use_signature_expiration=60)
        self.assertEqual(fetch(link), (200, b"secret"))
        self.assertEqual(fetch(link.replace("linked", "other"))[0], 401)
        self.assertEqual(fetch(link, data=b"written")[0], 401)

    def test_a_signed_link_serves_ranges_to_any_origin(self):
        self.box.files.write("digits", "0123456789")
        link = self.box.download_url("digits")
        self.assertEqual((fetch(link, {"Range": "bytes=2-4"}), fetch(link, {"Range": "bytes=10-"})[0]), ((206, b"234"), 416))
        for method, length in [("OPTIONS", None), ("HEAD", "10")]:
            with urllib.request.urlopen(urllib.request.Request(link, None, {"Origin": "http://a.example"}, method=method)) as response:
                self.assertEqual((response.headers["Access-Control-Allow-Origin"], response.headers["Content-Length"]), ("*", length))

    def test_a_write_keeps_the_inode_and_replaces_the_metadata(self):
        files = self.box.files
        self.assertEqual(files.write("kept/a", "longer", metadata={"k": "v"}).metadata, {"k": "v"})
        self.box.commands.run("ln kept/a kept/b")
        watcher = files.watch_dir("kept", include_entry=True)
        self.addCleanup(watcher.stop)
        files.write("kept/a", "new", metadata={"l": "w"})
        self.assertRaises(e2b.InvalidArgumentException, files.write, "kept/a", "lost", metadata={"k": "v" * 5000})
        self.assertEqual((files.read("kept/b"), [entry.metadata for entry in files.list("kept")]), ("new", [{"l": "w"}] * 2))
        event = eventually(watcher.get_new_events)[0]
        self.assertEqual((event.type, event.entry.path), (e2b.FilesystemEventType.WRITE, "/home/user/kept/a"))

    def test_a_user_has_the_home_from_passwd_and_the_default_user_owns_code(self):
        run = self.box.commands.run
        run("mkdir -p /opt/app; echo app:x:77:77::/opt/app:/bin/sh >>/etc/passwd", user="root")
        self.assertEqual(run("echo $HOME $PWD", user="app").stdout, "/opt/app /opt/app\n")
        self.assertEqual(self.box.files.write("~/note", "", user="app").path, "/opt/app/note")
        self.assertEqual(self.box.files.get_info("/code").owner, "user")

    def test_code_and_input_may_exceed_a_mebibyte(self):
        text, commands = "y" * 2_000_000, self.box.commands
        self.assertEqual(self.box.run_code(f"len({text!r})").text, "2000000")
        counter = commands.run("head -c 2000000 | wc -c", background=True, stdin=True)
        commands.send_stdin(counter.pid, text)
        self.assertEqual(counter.wait().stdout, "2000000\n")

    def test_the_log_shows_how_a_command_ended(self):
        self.assertRaises(e2b.CommandExitException, self.box.commands.run, "echo logged; exit 5")
        url = f"{os.environ['E2B_API_URL']}/v2/sandboxes/{self.box.sandbox_id}/logs"
        [entry] = json.loads(fetch(url + "?level=warn&search=logged")[1])["logs"]
        self.assertEqual((entry["fields"]["exit_code"], entry["fields"]["output"]), ("5", "logged\n"))
        self.assertEqual(fetch(url + "?level=loud")[0], 400)

    def test_a_port_is_served_with_tls_and_a_masked_host(self):
        box = self.create(network={"mask_request_host": "localhost:${PORT}"})
        handler = "type('H', (h.BaseHTTPRequestHandler,), dict(do_GET=lambda s: s.send_error(418, s.headers['Host'])))"
        box.commands.run(f"python3 -c \"import http.server as h; h.HTTPServer(('127.0.0.1', 8000), {handler}).serve_forever()\"", background=True)
        eventually(lambda: self.serve(box) == 418)
        client = http.client.HTTPConnection(box.get_host(8000))
        self.addCleanup(client.close)
        client.sock = ssl.create_default_context().wrap_socket(socket.create_connection(("127.0.0.1", client.port)), server_hostname=client.host)
        client.request("GET", "/")
        self.assertIn(b"localhost:8000", client.getresponse().read())

    def test_changes_are_watched_by_polling_and_as_a_stream(self):
        self.box.files.make_dir("watched/deep")
        watcher = self.box.files.watch_dir("watched", recursive=True)

        async def watch():
            box, events = await e2b.AsyncSandbox.connect(self.box.sandbox_id), asyncio.Queue[Any]()
            handle = await box.files.watch_dir("watched/deep", on_event=events.put_nowait)
            await box.commands.run("mkdir watched/deep/new")
            event = await asyncio.wait_for(events.get(), 30)
            await handle.stop()
            return event.name, event.type

        self.assertEqual(asyncio.run(watch()), ("new", e2b.FilesystemEventType.CREATE))
        self.assertEqual(eventually(watcher.get_new_events)[0].name, "deep/new")
        watcher.stop()

    def test_a_port_is_public_by_default_and_can_be_restricted(self):
        private = self.create(network={"allow_public_traffic": False})
        self.assertEqual(self.serve(self.box), 502)
        for box in (self.box, private):
            box.commands.run("python3 -m http.server -b 127.0.0.1 8000", background=True)
        eventually(lambda: self.serve(self.box) == 200)
        eventually(lambda: self.serve(private, **{"E2B-Traffic-Access-Token": private.traffic_access_token}) == 200)
        self.assertEqual(self.serve(private), 401)
        self.assertEqual(self.serve(private, **{"E2B-Traffic-Access-Token": self.box.traffic_access_token}), 403)

    def test_code_runs_as_in_a_notebook(self):
        run = self.box.run_code
        first = run("import os\nx = 6\nprint('ü', os.environ['A']); os.system('echo shell')\nx * 7", envs={"A": "b"})
        self.assertEqual((first.text, "".join(first.logs.stdout)), ("42", "ü b\nshell\n"))
        self.assertEqual(run("class P:\n  def _repr_html_(s): return '<b>'\nP()").results[0].html, "<b>")
        self.assertEqual(run("{'a': [float('nan')]}").results[0].json, {"a": [None]})
        self.assertEqual(run("import time; print(1, end=' '); time.sleep(0.1); print(2)").logs.stdout, ["1 2\n"])
        self.assertEqual(run("import asyncio; await asyncio.sleep(0, 'A' in os.environ)").text, "False")
        self.assertEqual(run("1 / 0").error.name, "ZeroDivisionError")
        self.assertRaises(e2b.TimeoutException, run, "while True: pass", timeout=1)
        self.assertEqual(run("x").text, "6")
        context = self.box.create_code_context(cwd="/tmp")
        self.assertEqual(run("x", context=context).error.name, "NameError")
        self.assertEqual(run("import os; os._exit(1)", context=context).error.name, "DeadKernelError")
        self.assertEqual(run("import os; os.getcwd()", context=context).text, "/tmp")
        self.box.restart_code_context(context)
        self.assertEqual(run("os", context=context).error.name, "NameError")
        self.box.remove_code_context(context)
        self.assertRaises(e2b.NotFoundException, run, "1", context=context)
        self.assertEqual(run("echo $((1 + 1))", language="bash").logs.stdout, ["2\n"])

    def test_code_is_the_main_module_and_a_file_hides_no_module_of_the_interpreter(self):
        self.box.files.write_files([{"path": "/srv/own/queue.py", "data": "1 / 0"}, {"path": "/srv/own/mine.py", "data": "v = 5"}])
        context = self.box.create_code_context(cwd="/srv/own")
        for code, text in [
            ("import mine; mine.v", "5"),
            ("import pickle\ndef f(): return 1\npickle.loads(pickle.dumps(f))()", "1"),
            ("  x = 2\n  x", "2"),
            ("class P(int):\n  def _repr_html_(s): 1 / 0\nP(3)", "3"),
        ]:
            execution = self.box.run_code(code, context=context)
            self.assertEqual((execution.error, execution.text), (None, text))

    def test_metrics_report_limits_and_usage(self):
        sample = self.box.get_metrics()[-1]
        self.assertEqual((sample.cpu_count, sample.mem_total), (2, 512 << 20))
        self.assertGreater(sample.mem_used, 0)

    def test_only_this_machine_and_its_key_are_served(self):
        url = os.environ["E2B_API_URL"] + "/v2/sandboxes"
        for headers, status in [({}, 200), ({"X-API-KEY": "e2b_00"}, 401), ({"Host": "a.example"}, 403), ({"Origin": "http://a.example"}, 403)]:
            self.assertEqual(fetch(url, headers)[0], status, headers)
        self.assertEqual(fetch(os.environ["E2B_SANDBOX_URL"] + "/v2/sandboxes")[0], 401)
        if not (child := os.fork()):
            os.setuid(65534)
            os._exit(fetch(url)[0] - 400)
        self.assertEqual(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 3)


class Jupyter(Case):
    def check_results(self, run):
        charts = run("import matplotlib.pyplot as plt\nfor title in 'ab':\n  plt.plot([1, 2]); plt.title(title); plt.show()").results
        self.assertEqual([(bool(result.png), result.chart.title) for result in charts], [(True, "a"), (True, "b")])
        self.assertEqual(run("import pandas; pandas.DataFrame({'a': [1]})").results[0].data, {"a": [1]})
        self.assertEqual(run("import os; os.environ['A']", envs={"A": "'\"\n{}"}).text, "'\"\n{}")
        self.assertEqual(run("'A' in os.environ").text, "False")

    def test_kernels_have_magics_charts_and_state(self):
        run = self.create("python:3.12").run_code
        self.check_results(run)
        self.assertEqual(run("print('a', end='', flush=True); print('b')").logs.stdout, ["ab\n"])
        self.assertIn("Wall time", run("%%time\nx = 6").logs.stdout[0])
        self.assertRaises(e2b.TimeoutException, run, "while True: pass", timeout=2)
        self.assertEqual(run("x").text, "6")
        self.assertEqual([run(code).error.name for code in ["os._exit(1)", "x"]], ["DeadKernelError", "NameError"])
        run("x=$A", language="bash", envs={"A": "$(kept)"})
        self.assertEqual(run("echo $x$A", language="bash").logs.stdout, ["$(kept)\n"])
        self.assertRaisesRegex(e2b.SandboxException, "Jupyter kernel", run, "1", language="r")

    def test_the_built_in_kernel_has_the_same_results(self):
        box = self.create("python:3.12")
        box.commands.run("rm -r /usr/local/lib/*/*/jupyter_client", user="root")
        self.check_results(box.run_code)


class Tools(Case):
    def test_the_cli_prints_the_log(self):
        box = self.create()
        box.commands.run("echo $((6 * 7))th")
        self.assertIn(b"42th", subprocess.check_output([os.environ["NODE"], os.environ["E2B_CLI"], "sandbox", "logs", box.sandbox_id]))

    def test_an_sdk_that_ignores_the_sandbox_url_runs_code(self):
        box, hosts = self.create(), self.enterContext(tempfile.NamedTemporaryFile("w"))
        print("127.0.0.1", box.get_host(49999).split(":")[0], file=hosts, flush=True)
        code = f"from e2b_code_interpreter import Sandbox; print(Sandbox.connect('{box.sandbox_id}').run_code('6 * 7').text)"
        code += "\nwith Sandbox.create() as own: own.files.write('a', 'b'); assert own.commands.run('cat a').stdout == 'b'"
        script = 'mount --bind "$0" /etc/hosts && "$OLDER_SDK" -c "$1"'
        self.assertEqual(subprocess.check_output(["unshare", "--mount", "sh", "-c", script, hosts.name, code]), b"42\n")

    def test_metrics_have_a_history(self):
        box = self.create()
        box.files.write("big", bytes(1 << 20))
        eventually(lambda: len(box.get_metrics()) >= 3)
        first, *_, last = box.get_metrics()
        self.assertTrue(1 << 20 <= last.disk_used < last.disk_total)
        self.assertEqual(box.get_metrics(end=first.timestamp), [first])


class Lifetime(Case):
    def test_sandboxes_are_found_by_metadata_and_end_at_their_timeout(self):
        metadata = {"who & why": "a=b%20 ü"}
        one, other = self.create(metadata=metadata, timeout=600), self.create(metadata={**metadata, "more": "1"})
        self.assertCountEqual(listed(metadata=metadata), [one.sandbox_id, other.sandbox_id])
        self.assertEqual(listed(metadata={"more": "1"}), [other.sandbox_id])
        Sandbox.connect(one.sandbox_id, timeout=5)
        info = one.get_info()
        self.assertEqual(info.metadata, metadata)
        self.assertAlmostEqual((info.end_at - info.started_at).total_seconds(), 600, delta=5)
        one.set_timeout(1)
        eventually(lambda: not one.is_running())
        self.assertRaises(e2b.NotFoundException, one.get_info)
        self.assertEqual((other.kill(), other.kill()), (True, False))

    def test_kill_removes_the_pod_of_a_failed_sandbox(self):
        box = self.create()
        bossctl("patch", "pod", box.sandbox_id, "-p", '{"spec": {"activeDeadlineSeconds": 1}}')
        eventually(lambda: box.sandbox_id not in listed())
        self.assertFalse(box.kill())
        pods = [os.environ["BOSSCTL"], "get", "pods"]
        eventually(lambda: box.sandbox_id not in subprocess.check_output(pods, text=True))

    def test_a_paused_sandbox_keeps_its_processes_and_its_token(self):
        box = self.create()
        box.run_code("kept = 1")
        box.pause()
        for timeout in (0, 10**9):
            self.assertRaisesRegex(e2b.SandboxException, "timeout", box.connect, timeout=timeout)
        self.assertEqual((listed(state=[e2b.SandboxState.PAUSED]), box.is_running()), ([box.sandbox_id], False))
        Sandbox.connect(box.sandbox_id)
        self.assertEqual(box.run_code("kept").text, "1")

    def test_the_id_and_the_access_token_survive_a_restore_but_not_a_reset(self):
        box = self.create()
        box.files.write("state", "saved")
        url = box.download_url("state")
        bossctl("snapshot", "create", box.sandbox_id, "saved")
        self.addCleanup(bossctl, "delete", "snapshot", "saved")
        box.files.write("state", "changed")
        bossctl("snapshot", "restore", box.sandbox_id, "saved")
        self.assertEqual((box.commands.run("cat state").stdout, fetch(url)), ("saved", (200, b"saved")))
        self.assertEqual(Sandbox.connect(box.sandbox_id).files.read("state"), "saved")
        bossctl("reset", box.sandbox_id)
        self.assertNotEqual(fetch(url)[0], 200)
        self.assertRaises(e2b.NotFoundException, Sandbox.connect, box.sandbox_id)
        self.assertEqual((listed(), self.serve(box)), ([], 401))
        bossctl("delete", "pod", box.sandbox_id)

    def test_a_sandbox_that_is_paused_without_memory_is_not_running(self):
        box = self.create()
        box.pause(keep_memory=False)
        self.assertFalse(box.is_running())
        self.assertTrue(box.connect().is_running())

    def test_connect_resumes_a_sandbox_that_has_paused_by_itself(self):
        box = self.create(timeout=2, lifecycle={"on_timeout": "pause", "auto_resume": True})
        # A cell that only waits is frozen, and never ends, unless its call keeps the sandbox awake.
        self.assertEqual(box.run_code("import time; time.sleep(3); kept = 1; kept").text, "1")
        box.commands.run("sleep 600", background=True, timeout=0).disconnect()
        eventually(lambda: box.get_info().state == e2b.SandboxState.PAUSED)
        eventually(lambda: box.connect().get_info().state == e2b.SandboxState.RUNNING)
        self.assertEqual(box.run_code("kept").text, "1")

    def test_forks_and_snapshots_have_the_files_and_outlive_their_source(self):
        box = self.create(envs={"GIVEN": "1"}, metadata={"family": "x"})
        box.files.write("state", "before")
        forks, snapshot = box.fork(count=2), box.create_snapshot()
        for fork in forks:
            self.addCleanup(fork.kill)
        self.assertEqual(len(listed(metadata={"family": "x"})), 3)
        box.kill()
        for copy in [*forks, self.create(snapshot.snapshot_id)]:
            self.assertEqual(copy.commands.run("cat state; echo $GIVEN; echo after > state").stdout, "before1\n")
        self.assertTrue(Sandbox.delete_snapshot(snapshot.snapshot_id))

    def test_a_sandbox_reaches_another_only_if_it_lists_it(self):
        server = self.create()
        server.commands.run("python3 -m http.server 8000", background=True)
        eventually(lambda: self.serve(server) == 200)
        address = server.commands.run("python3 -c 'import socket as s; print(s.gethostbyname(s.gethostname()))'").stdout.strip()
        connect = f"python3 -c 'import socket; print(socket.socket().connect_ex((\"{address}\", 8000)) == 0)'"
        online = self.create()
        [fork] = online.fork(count=1)
        self.addCleanup(fork.kill)
        offline, listing = self.create(allow_internet_access=False), self.create(network={"allow_out": [f"{address}/32:8000", "*.example"]})
        reached = [box.commands.run(connect).stdout.strip() for box in [online, fork, offline, listing]]
        self.assertEqual(reached, ["False", "False", "False", "True"])

    def test_create_is_idempotent_and_a_rejected_request_creates_nothing(self):
        self.assertEqual(self.create(idempotency_key="k" * 20).sandbox_id, self.create(idempotency_key="k" * 20).sandbox_id)
        options: Any
        for options, expected in [
            ({"template": "localhost:1/missing"}, "localhost:1/missing"),
            ({"network": {"deny_out": ["a.example"]}}, "denyOut"),
            ({"memory_mb": 1 << 30}, "no node has"),
            ({"timeout": 0}, "timeout"),
        ]:
            self.assertRaisesRegex(e2b.SandboxException, expected, Sandbox.create, **options)
        self.assertEqual(len(listed()), 1)


class Templates(Case):
    def test_a_template_is_built_from_steps_and_a_failed_build_changes_nothing(self):
        context = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        (context / "site").mkdir()
        (context / "site/index.html").write_text("page")
        template = (
            e2b.Template(file_context_path=context)
            .from_image(IMAGE)
            .set_envs({"PATH": "/opt/bin:$PATH", "MODE": "a `b`", "ROOT": "/srv"})
            .set_envs({"APP": "${ROOT}/app"})
            .set_workdir("$APP")
            .copy("site", "$ROOT/app/www")
            .copy("site/*.html", "copies/")
            .run_cmd("echo built as $(whoami) | tee note")
            .set_start_cmd("python3 -m http.server -d www 8000", "echo > /dev/tcp/127.0.0.1/8000")
        )
        log = []
        e2b.Template.build(template, "site", memory_mb=256, on_build_logs=lambda entry: log.append(entry.message))
        self.assertIn("built as user", log)
        broken = e2b.Template().from_template("site").run_cmd("echo why; exit 4")
        self.assertRaisesRegex(e2b.BuildException, "exit status 4: why", e2b.Template.build, broken, "site")
        unknown = e2b.Template().from_image(IMAGE).set_workdir("$UNSET/app")
        self.assertRaisesRegex(e2b.BuildException, "cannot expand", e2b.Template.build, unknown, "other")
        self.assertEqual((e2b.Template.exists("site"), e2b.Template.exists("other")), (True, False))
        self.assertRaisesRegex(e2b.BuildException, "default template", e2b.Template.build, broken, "base")
        box = self.create("site")
        self.assertEqual(box.commands.run('cat note copies/index.html; echo "$MODE"').stdout, "built as user\npagea `b`\n")
        self.assertEqual((self.serve(box), box.get_info().memory_mb), (200, 256))

    def test_tags_name_builds_that_share_their_cached_steps(self):
        shared = e2b.Template().from_image(IMAGE).run_cmd("echo $RANDOM$RANDOM >random")
        first = e2b.Template.build(shared, "tagged:v1")
        second = e2b.Template.build(shared.set_envs({"TEXT": '$HOME "a"\nRUN b\\'}), "tagged:v2", tags=["stable"])
        e2b.Template.assign_tags("tagged:v1", ["stable", "old"])
        e2b.Template.remove_tags("tagged", "v1")
        tags = {tag.tag: str(tag.build_id) for tag in e2b.Template.get_tags("tagged")}
        self.assertEqual(tags, {"old": first.build_id, "stable": first.build_id, "v2": second.build_id})
        old, new = self.create("tagged:stable"), self.create(f"tagged:{second.build_id}")
        self.assertEqual(old.files.read("random"), new.files.read("random"))
        self.assertEqual([box.commands.run('printf %s "$TEXT"').stdout for box in (old, new)], ["", '/home/user "a"\nRUN b\\'])
        self.assertRaisesRegex(e2b.SandboxException, "does not exist", Sandbox.create, "tagged:" + "0" * 36)
        Sandbox.delete_snapshot("tagged")
        self.assertFalse(e2b.Template.exists("tagged"))

    def test_a_tag_keeps_a_snapshot_whose_first_name_is_deleted(self):
        source = self.create(IMAGE)
        source.files.write("file", "kept")
        source.create_snapshot(name="saved:v1")
        e2b.Template.assign_tags("saved:v1", "stable")
        Sandbox.delete_snapshot("saved:v1")
        self.assertEqual(self.create("saved:stable").files.read("file"), "kept")


class LargeIds(Case):
    def test_a_sandbox_can_use_the_files_and_users_that_had_large_ids(self):
        script = (
            "mkdir -p /opt && echo text >note && tar --owner=231664 --group=89939 --mode=4600 -cf a.tar note && tar -C /opt -xf a.tar"
            " && groupadd -g 70000 staff2 && useradd -l -m -u 1000680000 -g staff2 ann"
        )
        template = e2b.Template().from_image("python:3.12").run_cmd(script, user="root")
        e2b.Template.build(template.set_user("ann").run_cmd("echo own >/home/ann/note"), "owners")
        box = self.create("owners")
        as_root = box.commands.run("stat -c %a /opt/note; echo more >>/opt/note; cat /opt/note", user="root")
        self.assertEqual(as_root.stdout, "4600\ntext\nmore\n")
        as_ann = box.commands.run("id -gn; echo more >>/home/ann/note && stat -c %U:%G /home/ann/note")
        self.assertEqual(as_ann.stdout, "staff2\nann:staff2\n")


class Tenants(Case):
    def test_a_tenant_reaches_only_its_own_sandboxes(self):
        other_tenant = {"api_key": os.environ["OTHER_KEY"]}
        own, other = self.create(IMAGE), self.create(IMAGE, **other_tenant)
        own.files.write("file", "own")
        self.assertEqual((own.commands.run("cat file").stdout, own.run_code("1 + 1").text), ("own", "2"))
        self.assertEqual(listed(), [own.sandbox_id])
        self.assertRaises(e2b.NotFoundException, Sandbox.connect, own.sandbox_id, **other_tenant)
        intruder = "alice:" + other_tenant["api_key"].split(":")[1]
        self.assertRaisesRegex(e2b.SandboxException, "403", Sandbox.connect, own.sandbox_id, api_key=intruder)
        self.assertRaises(e2b.AuthenticationException, Sandbox.create, IMAGE, api_key="e2b_00")
        url = os.environ["E2B_SANDBOX_URL"] + "/files?path=file"
        for token, status in [(own.traffic_access_token, 200), (other.traffic_access_token, 401), ("", 401)]:
            self.assertEqual(fetch(url, {"E2b-Sandbox-Id": own.sandbox_id, "X-Access-Token": token})[0], status)
        proxied = {"Host": own.get_host(49983), "X-Access-Token": own.traffic_access_token}
        self.assertEqual(fetch(os.environ["PROXY_URL"] + "/files?path=file", proxied), (200, b"own"))
        link = own.download_url("file").replace(os.environ["E2B_SANDBOX_URL"], os.environ["OTHER_SERVER"])
        self.assertEqual((fetch(link), fetch(link.replace("=file", "=other"))[0]), ((200, b"own"), 401))
        self.assertRaisesRegex(e2b.SandboxException, "no node has", Sandbox.create, IMAGE, memory_mb=1 << 20)


class Volumes(Case):
    def test_a_volume_shares_its_files_with_sandboxes_and_outlives_them(self):
        volume = e2b.Volume.create("Shared_1")
        self.assertRaisesRegex(e2b.VolumeException, "409", e2b.Volume.create, "Shared_1")
        self.assertEqual([(item.volume_id, item.name) for item in e2b.Volume.list()], [(volume.volume_id, "Shared_1")])
        self.assertRaises(e2b.NotFoundException, volume.make_dir, "/a/b")
        self.assertEqual(volume.make_dir("/a/b", force=True, mode=0o750).mode, 0o750)
        data = os.urandom(2_000_000)
        written = volume.write_file("/a/data", io.BytesIO(data), mode=0o640)
        self.assertEqual((written.path, written.size, written.mode, written.uid), ("/a/data", len(data), 0o640, 1000))
        self.assertRaisesRegex(e2b.VolumeException, "409", volume.write_file, "/a/data", "other", force=False)
        self.assertRaisesRegex(e2b.VolumeException, "out of the volume", volume.read_file, "../etc/passwd")

        self.assertRaisesRegex(e2b.SandboxException, "not found", Sandbox.create, volume_mounts={"/mnt/v": "absent"})
        box = self.create(volume_mounts={"/mnt/v": volume})
        box.commands.run("cd /mnt/v/a && cp data copy && ln -s data link")
        box.kill()
        volume = e2b.Volume.connect(volume.volume_id)
        self.assertEqual(b"".join(volume.read_file("a/copy", format="stream")), data)
        entries = [(entry.path, entry.type.value) for entry in volume.list("/", depth=2)]
        kinds = {"/a": "directory", "/a/b": "directory", "/a/copy": "file", "/a/data": "file", "/a/link": "symlink"}
        self.assertEqual(entries, list(kinds.items()))
        changed = volume.update_metadata("/a/copy", uid=7, gid=8, mode=0o600)
        self.assertEqual((changed.uid, changed.gid, changed.mode), (7, 8, 0o600))
        volume.remove("/a")
        self.assertFalse(volume.exists("/a/copy"))

        url = os.environ["E2B_VOLUME_API_URL"] + "/volumecontent/{}/path?path=/"
        bearer = {"Authorization": "Bearer " + volume.token}
        requests = [(volume.volume_id, bearer), ("other", bearer), (volume.volume_id, {})]
        self.assertEqual([fetch(url.format(name), headers)[0] for name, headers in requests], [200, 401, 401])
        self.assertEqual([e2b.Volume.destroy(volume.volume_id) for _ in range(2)], [True, False])
        self.assertRaisesRegex(e2b.VolumeException, "was deleted", volume.list, "/")
        self.assertEqual(e2b.Volume.list(), [])


class Faults(Case):
    def test_output_has_no_gap(self):
        box = self.create()
        box.run_code("kept = 1")
        counting = "i=0; until [ -e /tmp/go ]; do echo $((i++)); sleep 0.02; done"
        command = box.commands.run(counting, background=True, timeout=0)
        print(box.sandbox_id, flush=True)
        numbers = [int(line) for line in command.wait().stdout.split()]
        self.assertEqual(numbers, list(range(max(len(numbers), 1))))
        self.assertEqual(box.run_code("kept").text, "1")


unittest.main()
