"""Tests fastpath.v2 with the pool of the migration guide."""

import os
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import fastpath_v2 as api
import grpc
import httpx
from fastpath_v2 import assert_rejected
from support import IMAGE, apply_example, bossctl, run_example, wait_until

NAMESPACE = "fast-sandbox"


def create(name, **fields):
    defaults = {"namespace": NAMESPACE, "image": IMAGE, "pool_ref": "default-pool", "command": ["sleep", "86400"]}
    return api.create(request_id=name, **defaults | fields)


def named(name):
    return {"name": name, "namespace": NAMESPACE}


def pairs(**entries):
    return [{"key": key, "value": value} for key, value in entries.items()]


def as_dict(entries):
    return {entry.key: entry.value for entry in entries}


def pods_of(name):
    return bossctl(f"-n {NAMESPACE} get pods -o name -l boss.dev/fastpath-sandbox={name}").split()


def fetch(headers, path="/hostname"):
    """Replaces the endpoint's host, as the SDK's `proxy_endpoint` does: the server has its own network namespace."""
    return httpx.get(f"http://{os.environ['PROXY_ADDRESS']}{path}", headers=headers, timeout=60)


class FastPathV2(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        apply_example("fast-sandbox.md", NAMESPACE)

    def test_a_pool_reports_its_runtime_limits_and_components(self):
        pool = api.get_pool(**named("tools"))
        self.assertEqual((pool.runtime, pool.cpu, pool.memory), ("container", "1", "256Mi"))
        self.assertEqual([(item.name, item.port, item.health_kind) for item in pool.components], [("files", 8080, "TCP")])
        self.assertEqual([item.name for item in api.list_pools(namespace=NAMESPACE).items], ["tools"])

    def test_a_warm_pod_runs_any_command(self):
        bossctl(f"-n {NAMESPACE} wait pool/tools --for condition=Ready")
        self.assertEqual(run_example("fast-sandbox.md", "Replace agent pools", f"-n {NAMESPACE}"), "hello\n")

    def test_a_log_is_followed_by_the_name_of_its_sandbox(self):
        create("job", command=["sh", "-c", "echo first; sleep 1; echo last"])
        self.assertEqual(run_example("fast-sandbox.md", "Read logs", f"-n {NAMESPACE}"), "first\nlast\n")

    def test_concurrent_retries_create_one_sandbox(self):
        for name, pool in (("cold", "default-pool"), ("claimed", "tools")):
            with ThreadPoolExecutor() as threads:
                retries = [threads.submit(create, name, pool_ref=pool) for _ in range(3)]
            uid = create(name, pool_ref=pool).uid
            self.assertEqual({retry.result().uid for retry in retries}, {uid})
            self.assertEqual(len(pods_of(name)), 1)
            assert_rejected("ALREADY_EXISTS", create, name=name, pool_ref=pool, args=["1"])
        self.assertRegex(pods_of("claimed")[0], "^pods/tools-")
        self.assertTrue(api.delete(**named("claimed")).success)
        wait_until(lambda: not pods_of("claimed"))
        self.assertTrue(api.delete(**named("claimed")).success)
        self.assertNotEqual(create("claimed", pool_ref="tools").uid, uid)

    def test_a_route_reaches_one_port_until_the_sandbox_is_reset(self):
        script = 'echo "$GREETING"; exec busybox httpd -f -p 3000 -h /etc'
        info = create("web", pool_ref="tools", command=["sh", "-c", script], envs=pairs(GREETING="hello"))
        web = {"named": named("web")}
        component = api.resolve(sandbox={"uid": info.uid}, target={"component": "files"}, wait_until_ready=True)
        raw = api.resolve(sandbox=web, target={"port": 3000}, access_mode=1)
        self.assertEqual((component.port, raw.port), (8080, 3000))
        for route in (component, raw):
            self.assertEqual(fetch(as_dict(route.headers)).text, "web\n")
            self.assertAlmostEqual(route.expires_at, time.time() + 3600, delta=120)
        self.assertEqual(fetch(as_dict(raw.headers) | {"boss-target": f"8080-web.{NAMESPACE}"}).status_code, 403)
        self.assertIn("hello\n", bossctl(f"-n {NAMESPACE} logs -l boss.dev/fastpath-sandbox=web"))
        assert_rejected("NOT_FOUND", api.wait, sandbox=web, component="absent")
        assert_rejected("65535", api.resolve, sandbox=web, target={"port": 70000})
        wait_until(lambda: "Started" in [event.phase for event in api.diagnostics(**named("web")).events])
        self.assertEqual(len(api.diagnostics(**named("web"), limit=1).events), 1)

        self.assertTrue(api.update(**named("web"), reset_revision="2030-01-01T00:00:00Z").success)
        assert_rejected("DEADLINE_EXCEEDED", api.wait, sandbox=web, data_plane=True, timeout_millis=1)
        reset = api.wait(sandbox=web, data_plane=True, timeout_millis=50_000)
        self.assertEqual((reset.data_plane_state, reset.components[0].state, reset.route_generation), ("Ready", "Ready", 2))
        self.assertEqual(fetch(as_dict(raw.headers)).headers["boss-error"], "not-found")

    def test_a_component_outlives_the_user_process(self):
        create("exits", pool_ref="tools", command=["sh", "-c", "exit 3"])
        wait_until(lambda: api.get(**named("exits")).user_process_state == "Failed")
        self.assertEqual(api.wait(sandbox={"named": named("exits")}, data_plane=True).runtime_state, "Ready")

    def test_metadata_selects_pages_and_an_expired_sandbox_stops(self):
        for name in ("one", "two"):
            info = create(name, metadata=pairs(team="a"), failure_policy=1, recovery_timeout=5)
            self.assertEqual((info.runtime_state, info.failure_policy, info.recovery_timeout), ("Ready", 1, 5))
        query = {"namespace": NAMESPACE, "metadata": pairs(team="a")}
        first = api.listing(**query, page_size=1)
        rest = api.listing(**query, page_token=first.next_page_token)
        self.assertEqual([item.name for item in (*first.items, *rest.items)], ["one", "two"])
        self.assertEqual(rest.next_page_token, "")
        updated = api.update(**named("one"), metadata_upsert=pairs(owner="b"), metadata_delete_keys=["team"])
        self.assertEqual(as_dict(updated.sandbox.metadata), {"owner": "b"})
        self.assertTrue(api.update(**named("two"), expires_at=int(time.time()) + 3).success)
        wait_until(lambda: api.get(**named("two")).runtime_state == "Stopped")
        assert_rejected("FAILED_PRECONDITION", api.wait, sandbox={"named": named("two")}, data_plane=True)

    def test_invalid_requests_name_the_problem_and_leave_no_sandbox(self):
        assert_rejected("request_id", create, name="with.dot")
        assert_rejected("expires_at_unix_seconds", create, name="bad", expires_at=1)
        assert_rejected("metadata", create, name="bad", metadata=pairs(team="a,b"))
        assert_rejected("NOT_FOUND", create, name="bad", pool_ref="typo")
        assert_rejected("page_size", api.listing, page_size=501)
        assert_rejected("INVALID_ARGUMENT", api.listing, page_token="AAAA")
        assert_rejected("sandbox_uid", api.wait, data_plane=True)
        assert_rejected("NOT_FOUND", api.get, **named("bad"))
        self.assertFalse(api.update(**named("bad"), failure_policy=1).success)

    def test_another_user_can_neither_find_nor_reach_a_sandbox(self):
        uid = create("private").uid
        trust = grpc.ssl_channel_credentials(Path(os.environ["SSL_CERT_FILE"]).read_bytes())
        channel = self.enterContext(grpc.secure_channel(os.environ["SERVER"], trust))
        user = {"channel": channel, "headers": [("authorization", f"Bearer {os.environ['TENANT_TOKEN']}")]}
        assert_rejected("UNAUTHENTICATED", api.listing, channel=channel)
        assert_rejected("NOT_FOUND", api.resolve, sandbox={"uid": uid}, target={"port": 80}, **user)
        for call in (api.get, api.delete, api.diagnostics, api.get_pool):
            assert_rejected("PERMISSION_DENIED", call, **named("private"), **user)
