"""Tests that E2B's pause, fork and snapshot keep the memory on a node that supports checkpoints."""

import json
import os
import subprocess
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

import e2b
from e2b_code_interpreter import Sandbox


def evict(box):
    """Hibernates a sandbox as Boss does to make room."""
    bossctl, pod = os.environ["BOSSCTL"], f"pod/{box.sandbox_id}"
    metadata = json.loads(subprocess.check_output([bossctl, "get", pod, "-o", "json"]))["metadata"]
    mark = {"boss.dev/automatic-hibernation": f"Eviction/{metadata['uid']}/{metadata['generation'] + 1}"}
    patch = {"metadata": {"annotations": mark}, "spec": {"runState": "Hibernated"}}
    subprocess.check_output([bossctl, "patch", pod, "-p", json.dumps(patch)])
    subprocess.check_output([bossctl, "wait", pod, "--for=jsonpath={.status.sandboxState}=Hibernated", "--timeout=60s"])


class Memory(unittest.TestCase):
    def apply(self, kind, spec):
        bossctl, manifest = os.environ["BOSSCTL"], {"apiVersion": "boss.dev/v1", "kind": kind, "metadata": {"name": "test"}, "spec": spec}
        subprocess.check_output([bossctl, "apply", "-f", "-"], input=json.dumps(manifest), text=True)
        self.addCleanup(subprocess.check_output, [bossctl, "delete", kind, "test"])

    def test_variables_survive_a_pause_a_fork_and_a_snapshot(self):
        box = Sandbox.create()
        self.addCleanup(box.kill)
        box.run_code("kept = 42")
        box.pause()
        listed = subprocess.check_output([os.environ["BOSSCTL"], "get", "pod", box.sandbox_id], text=True)
        self.assertIn("Hibernated", listed)
        self.assertRaises(e2b.SandboxException, box.commands.run, "true")
        self.assertEqual(box.get_info().state, e2b.SandboxState.PAUSED)
        box.connect()
        [fork] = box.fork(count=1)
        self.addCleanup(fork.kill)
        restored = Sandbox.create(box.create_snapshot().snapshot_id)
        self.addCleanup(restored.kill)
        self.assertEqual([copy.run_code("kept").text for copy in [box, fork, restored]], ["42"] * 3)

    def test_a_snapshot_of_the_file_system_has_no_processes(self):
        box = Sandbox.create()
        self.addCleanup(box.kill)
        box.commands.run("touch file; exec sleep 7777", background=True, timeout=0).disconnect()
        copy = Sandbox.create(box.create_snapshot(mode="filesystem").snapshot_id)
        self.addCleanup(copy.kill)
        self.assertNotIn("7777", copy.commands.run("cat /proc/[0-9]*/cmdline; true").stdout)

    def test_a_sandbox_that_boss_has_hibernated_counts_as_running(self):
        box = Sandbox.create()
        self.addCleanup(box.kill)
        evict(box)
        self.assertEqual(box.get_info().state, e2b.SandboxState.RUNNING)
        box.set_timeout(900)
        box.create_snapshot()
        evict(box)
        self.assertTrue(box.pause())
        self.assertEqual(box.get_info().state, e2b.SandboxState.PAUSED)

    def test_a_watch_reports_the_changes_right_after_such_a_hibernation(self):
        box = Sandbox.create()
        self.addCleanup(box.kill)
        box.commands.run("mkdir -p watched/sub; touch watched/sub/old")
        watch = box.files.watch_dir("watched", recursive=True)
        evict(box)
        box.commands.run("mv watched/sub/old watched/new")
        events: dict[str, e2b.FilesystemEventType] = {}
        deadline = time.monotonic() + 60
        while len(events) < 2 and time.monotonic() < deadline:
            events |= {event.name: event.type for event in watch.get_new_events()}
        self.assertEqual(events.pop("new"), e2b.FilesystemEventType.CREATE)
        self.assertEqual(list(events), ["sub/old"])

    def test_of_concurrent_resumes_the_longest_timeout_wins(self):
        box = Sandbox.create()
        self.addCleanup(box.kill)
        for timeouts in ([3000, 100, 100, 100], [100, 100, 100, 3000], [100]):
            box.pause()
            with ThreadPoolExecutor() as pool:
                list(pool.map(lambda timeout: Sandbox.connect(box.sandbox_id, timeout=timeout), timeouts))
            self.assertAlmostEqual(box.get_info().end_at.timestamp() - time.time(), max(timeouts), delta=60)
        # A caller that comes just after another one has resumed the sandbox finds it running.
        box.pause()
        subprocess.check_output([os.environ["BOSSCTL"], "resume", box.sandbox_id])
        box.connect(timeout=3000)
        self.assertAlmostEqual(box.get_info().end_at.timestamp() - time.time(), 3000, delta=60)

    def test_a_reboot_that_gets_no_resources_keeps_the_memory(self):
        box = Sandbox.create()
        self.addCleanup(box.kill)
        box.run_code("kept = 42")
        box.pause()
        self.apply("ResourceQuota", {"hard": {"requests.memory": "1Mi"}})
        with self.assertRaisesRegex(Exception, "(?i)quota|timed out"):
            box.connect(on_resume="reboot", request_timeout=5)
        subprocess.check_output([os.environ["BOSSCTL"], "patch", "resourcequota/test", "-p", '{"spec": {"hard": {"requests.memory": "1Ti"}}}'])
        box.connect()
        self.assertEqual(box.run_code("kept").text, "42")
        box.pause()
        box.connect(on_resume="reboot")
        self.assertEqual(box.run_code("kept").error.name, "NameError")

    def test_a_sandbox_that_a_policy_protects_from_deletion_can_be_resumed(self):
        box = Sandbox.create()
        self.addCleanup(box.kill)
        box.pause()
        self.apply("AdmissionPolicy", {"match": {"kinds": ["Pod"], "operations": ["delete"]}, "validations": [{"expression": "false"}]})
        for _ in range(2):
            self.assertEqual(box.connect().commands.run("echo ok").stdout, "ok\n")

    def test_a_sandbox_that_pauses_by_itself_frees_its_memory(self):
        for auto_resume in (False, True):
            box = Sandbox.create(timeout=60, lifecycle={"on_timeout": "pause", "auto_resume": auto_resume})
            self.addCleanup(box.kill)
            box.run_code("kept = 42")
            box.set_timeout(1)
            condition = "--for=jsonpath={.status.sandboxState}=Hibernated"
            subprocess.check_output([os.environ["BOSSCTL"], "wait", f"pod/{box.sandbox_id}", condition, "--timeout=60s"])
            self.assertEqual(box.get_info().state, e2b.SandboxState.PAUSED)
            if not auto_resume:
                box.connect()
            self.assertEqual(box.run_code("kept").text, "42")


unittest.main()
