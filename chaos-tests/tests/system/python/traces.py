"""Collects a cluster's spans with OpenTelemetry's own packages. The system tests `python::traces` run this."""

import contextlib
import dataclasses
import http.client
import http.server
import json
import os
import ssl
import subprocess
import threading
import unittest

import boss_sdk as boss
from opentelemetry import propagate
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
)
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status
from opentelemetry.sdk.trace import TracerProvider

IMAGE = "localhost/shell:latest"
SECRET = "canary-4f1d"
CREATE = "boss.v1.Registry/Create"
PRINT_CONTEXT = "printf %s $TRACEPARENT"
MAIN = ["sh", "-c", "echo $TRACEPARENT; exec sleep 600", SECRET]
TOKEN = os.environ["ADMIN_TOKEN"]
CONFIG = dataclasses.replace(boss.Config.load(), servers=[os.environ["FOLLOWER"]])
TRACER = TracerProvider().get_tracer("test")


def attributes(message):
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in message.attributes}


class Collector(http.server.ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", int(os.environ["COLLECTOR_PORT"])), ExportHandler)
        self.changed = threading.Condition()
        self.spans = {}
        self.resources = {}
        self.received = b""
        self.failures_left = 0
        threading.Thread(target=self.serve_forever, daemon=True).start()


class ExportHandler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        assert self.path == "/v1/traces"
        assert (self.headers["Content-Type"], self.headers["Api-Key"]) == ("application/x-protobuf", "collector-key")
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with COLLECTOR.changed:
            if COLLECTOR.failures_left:
                COLLECTOR.failures_left -= 1
                self.send_error(503)
                return
            COLLECTOR.received += body
            for batch in ExportTraceServiceRequest.FromString(body).resource_spans:
                for span in batch.scope_spans[0].spans:
                    COLLECTOR.spans[span.span_id] = span
                    COLLECTOR.resources[span.span_id] = attributes(batch.resource)
            COLLECTOR.changed.notify_all()
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


COLLECTOR = Collector()


class Trace:
    """The spans below one span of the caller."""

    def __init__(self):
        headers: dict[str, str] = {}
        propagate.inject(headers)
        self.traceparent = headers["traceparent"]
        self.id, self.root = map(bytes.fromhex, self.traceparent.split("-")[1:3])

    def spans(self):
        with COLLECTOR.changed:
            return [span for span in COLLECTOR.spans.values() if span.trace_id == self.id]

    def path(self, span):
        if span.parent_span_id == self.root:
            return (span.name,)
        parent = COLLECTOR.spans.get(span.parent_span_id)
        return (*(self.path(parent) if parent else ["?"]), span.name)

    def find(self, *path, having=None):
        """Waits for a span with these ancestors and this attribute. Hops to the leader are optional, as leaders change."""

        def matches(span):
            names = tuple(name for name in self.path(span) if name != "forward" or name in path)
            return names == path and span.name == path[-1] and (not having or having in attributes(span))

        with COLLECTOR.changed:
            found = COLLECTOR.changed.wait_for(lambda: list(filter(matches, self.spans())), 40)
            assert found, f"no {path} in {sorted(map(self.path, self.spans()))}"
            return found[0]


@contextlib.contextmanager
def traced():
    with TRACER.start_as_current_span("caller"):
        yield Trace()


def context_of(span):
    return f"00-{span.trace_id.hex()}-{span.span_id.hex()}-01"


def bossctl(*args, traceparent=""):
    environment = {**os.environ, "TRACEPARENT": traceparent}
    return subprocess.check_output([os.environ["BOSSCTL"], *args], env=environment, text=True).strip()


def main_context(name):
    """The TRACEPARENT of a pod that runs MAIN."""
    with subprocess.Popen([os.environ["BOSSCTL"], "logs", "-f", name], stdout=subprocess.PIPE, text=True) as logs:
        assert logs.stdout
        line = logs.stdout.readline()
        logs.kill()
    assert line.endswith("\n")
    return line.strip()


def request(method, path, traceparent, body=None, token=TOKEN):
    tls = ssl.create_default_context(cadata=CONFIG.ca.decode())
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json", "traceparent": traceparent}
    with contextlib.closing(http.client.HTTPSConnection(CONFIG.servers[0], context=tls)) as connection:
        connection.request(method, path, body and json.dumps(body), headers)
        return connection.getresponse().status


def create_pod(name, traceparent, container=None, **spec):
    containers = [{"name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": MAIN, **(container or {})}]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": containers, **spec}}
    return request("POST", f"/api/v1/namespaces/default/pods?fieldManager={SECRET}", traceparent, pod)


class TraceTest(unittest.TestCase):
    def setUp(self):
        self.client = self.enterContext(boss.Client(CONFIG))

    def tearDown(self):
        for secret in SECRET, TOKEN:
            self.assertNotIn(secret.encode(), COLLECTOR.received)

    def assert_failed(self, span, reason):
        self.assertEqual((span.status.code, attributes(span)["error.type"]), (Status.STATUS_CODE_ERROR, reason))


class Requests(TraceTest):
    def test_a_sandbox_is_traced_to_its_processes_and_later_requests_do_not_join(self):
        with traced() as trace:
            sandbox = boss.Sandbox(IMAGE, client=self.client, command=MAIN, env={"KEY": SECRET})
            result = sandbox.run(f"{PRINT_CONTEXT}; exit 3 # {SECRET}")
        rpc = trace.find(CREATE)
        self.assertEqual((rpc.kind, attributes(rpc)["rpc.response.status_code"]), (Span.SPAN_KIND_SERVER, "OK"))
        admission = trace.find(CREATE, "admission")
        commit = trace.find(CREATE, "raft.commit")
        times = [rpc.start_time_unix_nano, admission.start_time_unix_nano, commit.end_time_unix_nano, rpc.end_time_unix_nano]
        self.assertEqual(times, sorted(set(times)))
        node = attributes(trace.find(CREATE, "schedule", having="k8s.node.name"))["k8s.node.name"]
        start = trace.find(CREATE, "sandbox.start")
        self.assertEqual(attributes(start)["k8s.pod.name"], sandbox.name)
        resource = COLLECTOR.resources[start.span_id]
        self.assertEqual((resource["service.name"], resource["service.instance.id"]), ("boss-node", node))
        trace.find(CREATE, "sandbox.start", "sandbox.prepare", "sandbox.image")
        trace.find(CREATE, "sandbox.start", "sandbox.prepare", "sandbox.network")
        trace.find(CREATE, "sandbox.start", "process.start")
        self.assertEqual(main_context(sandbox.name), context_of(start))
        process = trace.find("boss.v1.Commands/Start", "node/commands", "process.exec")
        self.assertEqual((result.stdout, attributes(process)["process.exit.code"]), (context_of(process), 3))

        self.assertEqual(sandbox.run(PRINT_CONTEXT).stdout, "")
        self.assertEqual(sandbox.run(PRINT_CONTEXT, env={"TRACEPARENT": "own"}).stdout, "own")
        self.assertEqual(main_context(sandbox.fork()[0].name), "")
        with traced() as forking:
            forks = sandbox.fork(2)
        forking.find("boss.v1.Sandboxes/Fork", "sandbox.start", "process.start")
        for fork in forks:
            self.assertIn(forking.id.hex(), main_context(fork.name))
        self.assertEqual([span for span in trace.spans() if span.name == "sandbox.start"], [start])

    def test_a_claim_and_bossctl_exec_continue_the_trace(self):
        boss.Sandbox.create_pool("warm", 1, IMAGE, client=self.client)
        with traced() as trace:
            sandbox = boss.Sandbox(pool="warm", client=self.client)
        self.assertEqual(attributes(trace.find("boss.v1.Pools/Claim", "pool.claim"))["boss.pool.warm"], 1)
        trace.find("boss.v1.Pools/Claim", "pool.claim", "raft.commit")
        output = bossctl("exec", sandbox.name, "--", "sh", "-c", PRINT_CONTEXT, SECRET, traceparent=trace.traceparent)
        self.assertEqual(output, context_of(trace.find("boss.v1.Pods/Exec", "node/exec", "process.exec")))

    def test_a_write_through_a_follower_continues_on_the_leader(self):
        with traced() as trace:
            for index, server in enumerate(boss.Config.load().servers):
                bossctl("--server", server, "create", "namespace", f"via-{index}", traceparent=trace.traceparent)
        commit = trace.find(CREATE, "forward", "raft.commit")
        self.assertNotEqual(COLLECTOR.resources[commit.span_id], COLLECTOR.resources[commit.parent_span_id])

    def test_http_requests_are_traced_only_if_sampled_and_authenticated(self):
        with traced() as ignored:
            self.assertEqual(request("GET", "/api/v1/pods", ignored.traceparent, token="wrong"), 401)
            self.assertEqual(request("GET", "/api/v1/pods", ignored.traceparent[:-2] + "00"), 200)
            self.assertEqual(request("GET", "/api/v1/pods", ignored.traceparent + "0"), 200)
        with traced() as trace:
            self.assertEqual(create_pod("rest", trace.traceparent), 201)
            self.assertEqual(request("GET", "/v2/sandboxes", trace.traceparent), 200)
        self.assertEqual(attributes(trace.find("POST"))["http.response.status_code"], 201)
        trace.find("POST", CREATE, "sandbox.start", "process.start")
        trace.find("GET", "boss.v1.Registry/List")
        # A server exports its spans in order, so these would have arrived.
        self.assertEqual(ignored.spans(), [])
        with COLLECTOR.changed:
            self.assertTrue(all(span.parent_span_id for span in COLLECTOR.spans.values()))


class Failures(TraceTest):
    def test_a_refusal_has_a_code_and_no_message(self):
        with traced() as trace:
            self.assertEqual(create_pod("refused", trace.traceparent, restartPolicy=SECRET), 422)
        self.assert_failed(trace.find("POST", CREATE), "INVALID_ARGUMENT")
        self.assert_failed(trace.find("POST", CREATE, "admission"), "Refused")

    def test_a_pending_pod_stays_in_its_trace(self):
        with traced() as trace:
            self.assertEqual(create_pod("pending", trace.traceparent, nodeSelector={"disk": "fast"}), 201)
        self.assert_failed(trace.find("POST", CREATE, "schedule", having="error.type"), "Unschedulable")
        bossctl("label", bossctl("get", "nodes", "-o", "name"), "disk=fast")
        trace.find("POST", CREATE, "schedule", having="k8s.node.name")
        trace.find("POST", CREATE, "sandbox.start", "process.start")

    def test_a_start_that_keeps_waiting_ends_its_span(self):
        with traced() as trace:
            self.assertEqual(create_pod("waiting", trace.traceparent, {"image": "localhost/absent"}), 201)
        self.assert_failed(trace.find("POST", CREATE, "sandbox.start"), "ErrImageNeverPull")

    def test_the_start_of_a_deleted_pod_is_not_reported_as_successful(self):
        with traced() as trace:
            self.assertEqual(create_pod("deleted", trace.traceparent, {"image": "localhost/absent"}), 201)
        with COLLECTOR.changed:
            self.assertTrue(COLLECTOR.changed.wait_for(lambda: "sandbox.prepare" in [span.name for span in trace.spans()], 40))
        bossctl("delete", "pod/deleted")
        self.assertEqual(trace.find("POST", CREATE, "sandbox.start").status.code, Status.STATUS_CODE_ERROR)

    def test_a_restart_is_not_part_of_the_trace(self):
        # The container fails for as long as it has a trace context.
        command = ["sh", "-c", 'test -z "$TRACEPARENT"']
        with traced() as trace:
            self.assertEqual(create_pod("again", trace.traceparent, {"command": command}, restartPolicy="OnFailure"), 201)
        bossctl("wait", "pod/again", "--for=jsonpath={.status.phase}=Succeeded")
        self.assertEqual(bossctl("get", "pod/again", "-o", "jsonpath={.status.containerStatuses[0].restartCount}"), "1")

    def test_a_stalled_and_failing_collector_delays_nothing_and_gets_the_spans_later(self):
        # The collector cannot respond while its lock is held.
        with COLLECTOR.changed, traced() as trace:
            COLLECTOR.failures_left = 2
            self.assertEqual(boss.Sandbox(IMAGE, client=self.client).run("echo hello").stdout, "hello\n")
        trace.find(CREATE, "sandbox.start", "process.start")


if __name__ == "__main__":
    unittest.main()
