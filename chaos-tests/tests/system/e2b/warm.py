"""Tests the warm sandboxes that repeated creates get. Each test uses a size of its own, so that they share none."""

import datetime
import json
import os
import subprocess
import time
import unittest

import e2b


def bossctl(*args, manifest=None):
    text = manifest and json.dumps({"apiVersion": "boss.dev/v1", **manifest})
    return subprocess.check_output([os.environ["BOSSCTL"], *args], input=text, text=True)


def pods(*args):
    return {pod["metadata"]["name"]: pod for pod in json.loads(bossctl("get", "pods", "-o", "json", *args))["items"]}


def unclaimed(memory_mb):
    return {
        name: pod
        for name, pod in pods("-l", "boss.dev/warm").items()
        if pod["spec"]["containers"][0]["resources"]["limits"]["memory"] == f"{memory_mb}Mi"
    }


class Warm(unittest.TestCase):
    def create(self, memory_mb, **options):
        box = e2b.Sandbox.create(memory_mb=memory_mb, **options)
        self.addCleanup(box.kill)
        return box

    def apply(self, manifest):
        bossctl("apply", "-f", "-", manifest=manifest)
        self.addCleanup(bossctl, "delete", "-f", "-", manifest=manifest)

    def warm_up(self, memory_mb, **options):
        """Returns the name of a running warm pod."""
        for _ in range(3):
            self.create(memory_mb, envs={"EARLIER": "1"}, **options).files.write("earlier", "1")
        deadline = time.monotonic() + 20
        while not (found := unclaimed(memory_mb)):
            self.assertLess(time.monotonic(), deadline, "no warm pod was created")
        [name] = found
        bossctl("wait", f"pod/{name}", "--for", "condition=Ready")
        return name

    def test_a_warm_sandbox_is_hidden_and_serves_no_other_request(self):
        name = self.warm_up(301)
        self.assertEqual(unclaimed(301)[name]["spec"]["expiry"]["afterSeconds"], 30)
        self.assertEqual(len(e2b.Sandbox.list().next_items()), 3)
        self.assertRaises(e2b.NotFoundException, e2b.Sandbox.connect, name)
        self.assertNotEqual(self.create(301, allow_internet_access=False).sandbox_id, name)
        self.assertNotEqual(self.create(301, idempotency_key="key").sandbox_id, name)

    def test_a_warm_sandbox_gets_the_settings_of_its_request(self):
        # On a busy machine, a claim can time out and become a cold start.
        for memory_mb in range(310, 314):
            name = self.warm_up(memory_mb)
            before = datetime.datetime.now(datetime.UTC)
            box = self.create(memory_mb, envs={"OWN": "2"}, metadata={"user": "ann"}, timeout=900)
            if box.sandbox_id == name:
                break
        self.assertEqual(box.sandbox_id, name)
        self.assertEqual(box.commands.run("echo $EARLIER$OWN $(ls) $(whoami)").stdout, "2 user\n")
        info = box.get_info()
        self.assertEqual(info.metadata, {"user": "ann"})
        self.assertGreaterEqual(info.started_at, before)
        self.assertGreaterEqual(info.end_at, before + datetime.timedelta(seconds=900))
        self.assertNotIn(name, unclaimed(memory_mb))

    def test_a_deleted_warm_pod_is_replaced_by_a_cold_start(self):
        name = self.warm_up(302)
        bossctl("delete", "pod", name)
        self.assertEqual(self.create(302).commands.run("echo ok").stdout, "ok\n")

    def test_a_policy_applies_although_a_warm_pod_is_older(self):
        name = self.warm_up(303)
        mutation = {"expression": '{"metadata": {"labels": {"checked": "yes"}}}'}
        spec = {"match": {"kinds": ["Pod"]}, "mutations": [mutation]}
        self.apply({"kind": "AdmissionPolicy", "metadata": {"name": "label"}, "spec": spec})
        created = self.create(303).sandbox_id
        self.assertNotEqual(created, name)
        self.assertIn(created, pods("-l", "checked=yes"))

    def test_a_built_template_gets_warm_sandboxes_but_none_of_an_earlier_build(self):
        def build(version):
            template = e2b.Template().from_image("localhost/python:latest")
            e2b.Template.build(template.run_cmd(f"echo {version} >/tmp/version"), "app")

        build(1)
        self.warm_up(305, template="app")
        build(2)
        self.assertEqual(self.create(305, template="app").files.read("/tmp/version"), "2\n")

    def switch(self, setting):
        bossctl("annotate", "namespace", "default", f"boss.dev/warm-sandboxes={setting}")
        self.addCleanup(bossctl, "annotate", "namespace", "default", "boss.dev/warm-sandboxes-")

    def opt_in(self, pods_max):
        bossctl("delete", "pods", "--all", "--grace-period", "0")
        self.switch("true")
        self.apply({"kind": "ResourceQuota", "metadata": {"name": "pods"}, "spec": {"hard": {"pods": str(pods_max)}}})

    def test_a_namespace_turns_warm_sandboxes_off(self):
        self.assertRaises(subprocess.CalledProcessError, self.switch, "off")
        self.switch("false")
        for _ in range(6):
            self.create(306).commands.run("true")
            self.assertEqual(unclaimed(306), {})

    def test_a_namespace_with_a_quota_opts_in(self):
        self.opt_in(100)
        # On a busy machine, a claim can time out and become a cold start.
        self.assertTrue(any(self.warm_up(size) == self.create(size).sandbox_id for size in range(320, 324)))

    def test_a_request_gets_the_quota_that_a_warm_sandbox_uses(self):
        # This leaves room for a late warm sandbox of the previous test.
        self.opt_in(5)
        self.warm_up(307)
        self.create(308)
        self.create(309)
        self.assertRaisesRegex(Exception, "(?i)timed? ?out", self.create, 307, request_timeout=1)

    def test_a_claim_does_not_overtake_a_queued_pod(self):
        self.opt_in(100)
        hard = {"requests.memory": "1Gi"}
        self.apply({"kind": "ResourceQuota", "metadata": {"name": "memory"}, "spec": {"hard": hard}})
        self.warm_up(330)
        container = {"name": "main", "image": "localhost/python:latest", "resources": {"requests": {"memory": "1Gi"}}}
        self.apply({"kind": "Pod", "metadata": {"name": "large"}, "spec": {"containers": [container], "queue": {}}})
        self.assertRaisesRegex(Exception, "(?i)timed? ?out", self.create, 330, request_timeout=1)
        self.assertRegex(bossctl("describe", "quota", "memory"), r"queued.pods +\d +-\s+requests.memory +\d+Mi +1Gi")

    def test_a_namespace_with_a_quota_gets_none_by_default(self):
        self.apply({"kind": "ResourceQuota", "metadata": {"name": "pods"}, "spec": {"hard": {"pods": "100"}}})
        for _ in range(8):
            self.create(304).commands.run("true")
            self.assertEqual(unclaimed(304), {})


unittest.main()
