"""Tests that create, resume and fork wait for a quota that has room for two running sandboxes."""

import json
import os
import subprocess
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

import e2b

QUOTA = "{apiVersion: boss.dev/v1, kind: ResourceQuota, metadata: {name: two}, spec: {hard: {limits.cpu: 4}}}"
COUNT_QUOTA = (
    "{apiVersion: boss.dev/v1, kind: ResourceQuota, metadata: {name: counts},"
    " spec: {hard: {count/pods: 2, count/podsnapshots: 1}}}"
)


def bossctl(*args: str, text: str | None = None) -> str:
    return subprocess.check_output([os.environ["BOSSCTL"], *args], input=text, text=True)


class FullQuota(unittest.TestCase):
    def setUp(self) -> None:
        bossctl("apply", "-f", "-", text=QUOTA)
        self.addCleanup(lambda: [e2b.Sandbox.kill(info.sandbox_id) for info in e2b.Sandbox.list().next_items()])
        self.pool = self.enterContext(ThreadPoolExecutor())
        self.first, self.second = e2b.Sandbox.create(), e2b.Sandbox.create()

    def wait_for_queue(self, *expected: str) -> None:
        deadline = time.monotonic() + 30
        while True:
            [queue] = json.loads(bossctl("queue", "-o", "json"))["namespaces"]
            if tuple(entry["operation"] for entry in queue.get("entries", [])) == expected:
                return
            self.assertLess(time.monotonic(), deadline, queue)


class Waiting(FullQuota):
    def test_a_fork_and_a_resume_go_before_an_earlier_create(self) -> None:
        self.second.pause()
        third = e2b.Sandbox.create()
        created = self.pool.submit(e2b.Sandbox.create, timeout=100)
        self.wait_for_queue("Create")
        resumed = self.pool.submit(e2b.Sandbox.connect, self.second.sandbox_id)
        forked = self.pool.submit(self.first.fork)
        self.wait_for_queue("Fork", "Resume", "Create")
        self.assertEqual(len(e2b.Sandbox.list().next_items()), 3)
        self.assertIn("waiting for forks", str(third.fork()[0]))
        third.kill()
        forked.result()[0].kill()
        self.assertEqual(resumed.result().commands.run("echo ran").stdout, "ran\n")
        self.second.kill()
        info = created.result().get_info()
        self.assertEqual((info.end_at - info.started_at).total_seconds(), 100)

    def test_a_request_ends_with_its_connection(self) -> None:
        self.second.pause()
        e2b.Sandbox.create()
        for call in e2b.Sandbox.create, self.second.connect:
            self.assertRaisesRegex(Exception, "(?i)timed? ?out", call, request_timeout=1)
            self.wait_for_queue()

    def test_only_the_quota_on_the_number_of_pods_is_a_rate_limit(self) -> None:
        bossctl("apply", "-f", "-", text=COUNT_QUOTA)
        self.addCleanup(bossctl, "delete", "resourcequota", "counts")
        for call in e2b.Sandbox.create, self.first.fork:
            self.assertRaisesRegex(e2b.RateLimitException, "count/pods:", call, request_timeout=5)
        self.first.create_snapshot()
        with self.assertRaisesRegex(e2b.SandboxException, "count/podsnapshots") as refused:
            self.first.create_snapshot(request_timeout=5)
        self.assertNotIsInstance(refused.exception, e2b.RateLimitException)


class Timeout(FullQuota):
    def test_the_sdk_reports_a_rate_limit_before_its_own_timeout(self) -> None:
        self.assertRaisesRegex(e2b.RateLimitException, "position 1 .* limits.cpu", e2b.Sandbox.create)
        self.wait_for_queue()


unittest.main()
