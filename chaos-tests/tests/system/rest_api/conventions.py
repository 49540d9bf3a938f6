"""Plain HTTP/1.1 requests. The expected codes and reasons are those of kube-apiserver 1.34, unless a comment says otherwise."""

import http.client
import json
import socket
import ssl
import unittest
from concurrent.futures import ThreadPoolExecutor

from kubernetes import client, config

config.load_kube_config()
SETTINGS = client.Configuration.get_default_copy()
ADDRESS = SETTINGS.host.removeprefix("https://")
ANONYMOUS = ssl.create_default_context(cafile=SETTINGS.ssl_ca_cert)
ADMIN = ssl.create_default_context(cafile=SETTINGS.ssl_ca_cert)
if SETTINGS.cert_file:
    ADMIN.load_cert_chain(SETTINGS.cert_file, SETTINGS.key_file)
CREDENTIAL = {auth["key"]: auth["value"] for auth in SETTINGS.auth_settings().values()}
MAPS = "/api/v1/namespaces/default/configmaps"
MERGE = {"Content-Type": "application/merge-patch+json"}
APPLY = {"Content-Type": "application/apply-patch+yaml"}


def send(method, path, body=None, headers=None, tls=ADMIN):
    connection = http.client.HTTPSConnection(ADDRESS, context=tls, timeout=60)
    body = json.dumps(body) if isinstance(body, dict | list) else body
    connection.request(method, path, body, (CREDENTIAL if tls is ADMIN else {}) | (headers or {}))
    return connection.getresponse()


def call(*args, **options):
    response = send(*args, **options)
    body = json.load(response)
    assert response.status < 300, body
    return body


def follow(watch):
    """Yields the events of a watch. Resumes it twice, because a briefly unavailable server ends it."""
    start = ""
    for _ in range(3):
        for event in map(json.loads, send("GET", watch + start)):
            start = f"&resourceVersion={event['object']['metadata']['resourceVersion']}"
            yield event


def config_map(name, **metadata):
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, **metadata}}


def names(listing):
    return [item["metadata"]["name"] for item in listing["items"]]


class Conventions(unittest.TestCase):
    def assert_status(self, code, reason, *args, **options):
        with self.subTest(request=str(args)[:150]):
            response = send(*args, **options)
            status = json.load(response)
            found = (response.status, status.get("code"), status.get("reason"))
            self.assertEqual(found, (code, code, reason), status)

    def test_bad_requests_get_a_status_and_write_nothing(self):
        call("POST", MAPS, config_map("a"))
        new, path = config_map("new"), f"{MAPS}/a"
        for expected in [
            (404, "NotFound", "GET", f"{MAPS}/none"),
            (404, "NotFound", "GET", f"{MAPS}/No_Name"),
            (404, "NotFound", "POST", "/api/v1/namespaces/none/configmaps", new),
            (404, "NotFound", "POST", "/apis/example.com/v1/widgets", {}),
            (405, "MethodNotAllowed", "POST", "/api/v1/configmaps", new),
            (405, "MethodNotAllowed", "DELETE", "/api/v1/configmaps"),
            (406, "NotAcceptable", "GET", path, None, {"Accept": "text/html"}),
            (409, "AlreadyExists", "POST", MAPS, config_map("a")),
            (409, "Conflict", "PUT", path, config_map("a", resourceVersion="1")),
            (409, "Conflict", "PATCH", path, {"metadata": {"resourceVersion": "1"}}, MERGE),
            (409, "Conflict", "DELETE", path, {"preconditions": {"uid": "other"}}),
            (400, "BadRequest", "PUT", path, new),
            (400, "BadRequest", "POST", MAPS, config_map("new", namespace="other")),
            (400, "BadRequest", "POST", MAPS, new | {"kind": "Secret"}),
            (400, "BadRequest", "POST", MAPS, "{"),
            (400, "BadRequest", "POST", MAPS, "[" * 20_000),
            (400, "BadRequest", "PATCH", path, "[" * 20_000, MERGE),
            (400, "BadRequest", "POST", MAPS, "k8s\0\xff", {"Content-Type": "application/vnd.kubernetes.protobuf"}),
            (400, "BadRequest", "POST", f"{MAPS}?fieldValidation=Strict", new | {"x": 1}),
            (400, "BadRequest", "GET", f"{MAPS}?fieldSelector=x%3Dy"),
            (400, "BadRequest", "GET", f"{MAPS}?continue=xxxx"),
            (400, "BadRequest", "DELETE", f"{MAPS}?labelSelector=a%3D%3D%3D"),
            (413, "RequestEntityTooLarge", "POST", MAPS, " " * (4 << 20)),
            (415, "UnsupportedMediaType", "POST", MAPS, new, {"Content-Type": "text/plain"}),
            (415, "UnsupportedMediaType", "PATCH", path, {}, {"Content-Type": "application/json"}),
            (422, "Invalid", "POST", MAPS, config_map("No_Name")),
            (422, "Invalid", "POST", f"{MAPS}?dryRun=true", new),
            (422, "Invalid", "PATCH", f"{MAPS}/new", new, APPLY),
            (422, "Invalid", "PATCH", f"{path}?fieldValidation=Strict", {"x": 1}, MERGE),
            (504, "Timeout", "GET", f"{MAPS}?resourceVersion=99999999"),
            (403, "Forbidden", "DELETE", "/api/v1/namespaces/default"),
            # kube-apiserver does not check the origin.
            (403, "Forbidden", "POST", MAPS, new, {"Origin": "https://other.example"}),
        ]:
            self.assert_status(*expected)
        self.assertNotIn("resourceVersion", call("POST", f"{MAPS}?dryRun=All", new)["metadata"])
        call("DELETE", f"{path}?dryRun=All")
        self.assertEqual(names(call("GET", f"{MAPS}?fieldSelector=metadata.name%3Dnew")), [])
        self.assertEqual(call("DELETE", path)["status"], "Success")

    def test_without_a_credential_only_health_and_version_are_served(self):
        for path in ["/livez", "/readyz", "/healthz", "/version"]:
            self.assertEqual(send("GET", path, tls=ANONYMOUS).status, 200, path)
        # kube-apiserver has a user system:anonymous, and returns 403.
        self.assert_status(401, "Unauthorized", "GET", "/api", tls=ANONYMOUS)
        self.assert_status(401, "Unauthorized", "GET", MAPS, None, {"Authorization": "Bearer x"}, tls=ANONYMOUS)
        # The body is announced but never sent: the response must not wait for it.
        self.assert_status(401, "Unauthorized", "POST", MAPS, None, {"Content-Length": "1000000"}, tls=ANONYMOUS)
        self.assertEqual(send("GET", "/livez", None, {"X": "x" * 20_000}, tls=ANONYMOUS).status, 431)

    def test_a_token_has_the_permissions_of_its_account(self):
        accounts = "/api/v1/namespaces/default/serviceaccounts"
        call("POST", accounts, {"metadata": {"name": "robot"}})
        token = {"Authorization": "Bearer " + call("POST", f"{accounts}/robot/token", {})["status"]["token"]}
        me = call("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", {}, token, tls=ANONYMOUS)
        self.assertEqual(me["status"]["userInfo"]["username"], "system:serviceaccount:default:robot")
        self.assert_status(403, "Forbidden", "GET", MAPS, None, token, tls=ANONYMOUS)
        self.assert_status(403, "Forbidden", "GET", "/api", None, token | {"Impersonate-User": "admin"}, tls=ANONYMOUS)
        for groups, allowed in [([], False), (["system:admins"], True)]:
            spec = {"user": "ann", "groups": groups, "resourceAttributes": {"verb": "get", "resource": "pods"}}
            review = call("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec})
            self.assertEqual(review["status"]["allowed"], allowed)

    def test_yaml_is_read_and_unknown_fields_cause_a_warning(self):
        response = send("POST", MAPS, "metadata: {name: yaml}\nx: 1", {"Content-Type": "application/yaml"})
        self.assertEqual((response.status, response.getheader("Warning")), (201, r'299 - "unknown field \"x\""'))
        applied = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: applied}"
        codes = [send("PATCH", f"{MAPS}/applied?fieldManager=a", applied, APPLY).status for _ in range(2)]
        self.assertEqual(codes, [201, 200])

    def test_a_long_list_is_complete_with_and_without_pagination(self):
        call("POST", "/api/v1/namespaces", {"metadata": {"name": "long"}})
        path = "/api/v1/namespaces/long/configmaps"
        expected = [f"m{number:03}" for number in range(520)]

        def create(part):
            connection = http.client.HTTPSConnection(ADDRESS, context=ADMIN)
            for name in expected[part::40]:
                connection.request("POST", path, json.dumps(config_map(name)), CREDENTIAL)
                connection.getresponse().read()

        with ThreadPoolExecutor(40) as pool:
            list(pool.map(create, range(40)))
        bundle = "kube-root-ca.crt"
        next(send("GET", f"{path}?watch=1&fieldSelector=metadata.name={bundle}"))
        self.assertEqual(names(call("GET", path)), [bundle, *expected])
        first = call("GET", f"{path}?limit=510")
        self.assertEqual(first["metadata"]["remainingItemCount"], 11)
        self.assertEqual(sorted(names(call("DELETE", f"{path}?fieldSelector=metadata.name!={bundle}"))), expected)
        rest = call("GET", f"{path}?limit=510&continue={first['metadata']['continue']}")
        self.assertEqual(names(first) + names(rest), [bundle, *expected])
        self.assertNotIn("continue", rest["metadata"])
        self.assertEqual(names(call("GET", path)), [bundle])

    def test_a_watch_sends_initial_events_changes_and_an_error_for_an_unknown_version(self):
        watch = f"{MAPS}?watch=1&labelSelector=watched"
        call("POST", MAPS, config_map("w", labels={"watched": ""}))
        initial = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
        events = map(json.loads, send("GET", f"{watch}&{initial}"))
        self.assertEqual(next(events)["type"], "ADDED")
        bookmark = next(events)["object"]["metadata"]
        self.assertEqual(bookmark["annotations"], {"k8s.io/initial-events-end": "true"})
        version = call("PATCH", f"{MAPS}/w", {"metadata": {"labels": None}}, MERGE)["metadata"]["resourceVersion"]
        (event,) = map(json.loads, send("GET", f"{watch}&timeoutSeconds=1&resourceVersion={bookmark['resourceVersion']}"))
        self.assertEqual((event["type"], event["object"]["metadata"]["resourceVersion"]), ("DELETED", version))
        # A resourceVersion from before a restore; kube-apiserver would wait for it.
        (event,) = map(json.loads, send("GET", f"{watch}&resourceVersion=99999999"))
        self.assertEqual((event["type"], event["object"]["code"]), ("ERROR", 410))

    def test_a_client_that_stops_reading_does_not_block_other_clients(self):
        watch = f"{MAPS}?watch=1&fieldSelector=metadata.name%3Dlarge"
        stalled = http.client.HTTPSConnection(ADDRESS, context=ADMIN)
        stalled.request("GET", watch, None, CREDENTIAL)
        stalled.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        events = follow(watch)
        call("POST", MAPS, config_map("large"))
        next(events)
        for letter in "abcdefghijkl":
            call("PATCH", f"{MAPS}/large", {"data": {"a": letter * 500_000}}, MERGE)
            self.assertEqual(next(events)["object"]["data"]["a"][0], letter)


unittest.main(warnings="ignore")
