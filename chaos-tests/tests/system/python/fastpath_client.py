"""Tests fast-sandbox's gRPC API against Boss. The first argument names the part to run; a failed assertion exits."""

import os
import sys
import time
from pathlib import Path

import grpc
from google.protobuf import descriptor_pb2, message_factory

IMAGE = "localhost/shell:latest"
SLEEP = ["sleep", "600"]
# The fields of fastpath.v1 in the order of their numbers. `*` is repeated, and `?` part of a oneof.
MESSAGES = {
    "CreateRequest": "image pool_ref exposed_ports:*int32 command:*string args:*string namespace "
    "consistency_mode:int32 name envs:*Pair working_dir",
    "CreateResponse": "sandbox_id agent_pod endpoints:*string sandbox_name",
    "Named": "sandbox_name namespace",
    "DeleteResponse": "success:bool",
    "ListRequest": "namespace",
    "ListResponse": "items:*SandboxInfo",
    "SandboxInfo": "sandbox_id phase agent_pod endpoints:*string created_at:int64 image pool_ref sandbox_name",
    "UpdateRequest": "sandbox_name namespace expire_time_seconds:?int64 reset_revision:?string "
    "failure_policy:?int32 recovery_timeout_seconds:?int32 labels:*Pair",
    "UpdateResponse": "success:bool message sandbox:SandboxInfo",
    # The wire form of a map entry.
    "Pair": "key value",
}


def message_classes(messages):
    Field = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="fastpath.proto", syntax="proto3")
    for name, fields in messages.items():
        message = file.message_type.add(name=name)
        if "?" in fields:
            message.oneof_decl.add(name="update")
        for number, text in enumerate(fields.split(), 1):
            field_name, _, type_spec = text.partition(":")
            label = Field.LABEL_REPEATED if "*" in type_spec else Field.LABEL_OPTIONAL
            field = message.field.add(name=field_name, number=number, label=label)
            kind = type_spec.lstrip("*?") or "string"
            if kind in messages:
                field.type, field.type_name = Field.TYPE_MESSAGE, f".{kind}"
            else:
                field.type = getattr(Field, f"TYPE_{kind.upper()}")
            if "?" in type_spec:
                field.oneof_index = 0
    return message_factory.GetMessages([file])


CLASSES = message_classes(MESSAGES)
SERVE = grpc.insecure_channel(os.environ["SERVE_URL"].removeprefix("http://"))


def method(name, request, response, version="v1", classes=CLASSES):
    def call(channel=SERVE, headers=(), **fields):
        send = channel.unary_unary(
            f"/fastpath.{version}.FastPathService/{name}", lambda body: body.SerializeToString(), classes[response].FromString
        )
        return send(classes[request](**fields), timeout=60, metadata=headers)

    return call


create = method("CreateSandbox", "CreateRequest", "CreateResponse")
get = method("GetSandbox", "Named", "SandboxInfo")
delete = method("DeleteSandbox", "Named", "DeleteResponse")
listing = method("ListSandboxes", "ListRequest", "ListResponse")
update = method("UpdateSandbox", "UpdateRequest", "UpdateResponse")


def assert_rejected(message, call, **fields):
    try:
        call(**fields)
    except grpc.RpcError as error:
        assert message in f"{error.code()} {error.details()}", error
    else:
        raise AssertionError(f"{fields} was not rejected")


def wait_until(name, condition):
    deadline = time.monotonic() + 60
    while not condition(info := get(sandbox_name=name)):
        assert time.monotonic() < deadline, info
        time.sleep(0.02)
    return info


def creation():
    """Leaves the sandbox `web`, and prints its endpoint."""
    script = 'echo "$A" > /etc/said; exec busybox httpd -f -p 8080 -h .'
    envs = [{"key": "A", "value": "$(PATH)"}]
    web = {"image": IMAGE, "command": ["sh", "-c"], "args": [script], "envs": envs, "working_dir": "/etc"}
    created = create(name="web", pool_ref="default-pool", exposed_ports=[8080], consistency_mode=1, **web)
    assert created.sandbox_id and created.agent_pod and created.endpoints[0].endswith(":8080"), created
    info = get(sandbox_name="web", namespace="default")
    assert (info.phase, info.image, info.pool_ref, info.endpoints) == ("Running", IMAGE, "default-pool", created.endpoints), info
    assert abs(info.created_at - time.time()) < 600 and get(sandbox_name=created.sandbox_id) == info
    second = create(exposed_ports=[8080], **web)
    assert second.sandbox_name.startswith("sb-") and second.endpoints != created.endpoints, second
    assert delete(sandbox_name=second.sandbox_name).success
    assert_rejected("ALREADY_EXISTS", create, name="web", **web)
    assert_rejected("70000", create, exposed_ports=[70000], **web)
    assert_rejected("localhost:1/missing", create, name="missing", image="localhost:1/missing")
    assert_rejected("missing", get, sandbox_name="missing")
    assert_rejected("missing", delete, sandbox_name="missing")
    assert not listing(namespace="unknown").items
    print(created.endpoints[0])


def pools():
    """The pool `warm` runs SLEEP. Leaves `claimed`, and `cold`, which does not match."""
    create(name="claimed", pool_ref="warm", image=IMAGE, command=SLEEP)
    create(name="cold", pool_ref="warm", image=IMAGE, command=["sleep", "601"])
    for pool in ("warm", "other"):
        assert_rejected("ALREADY_EXISTS", create, name="claimed", pool_ref=pool, image=IMAGE, command=SLEEP)
    assert {"claimed", "cold", "applied"} <= {item.sandbox_name for item in listing().items}


def updates():
    before = get(sandbox_name="claimed")
    for change in ({"failure_policy": 1}, {"recovery_timeout_seconds": 5}, {"labels": [{"key": "team", "value": "a"}]}):
        response = update(sandbox_name="claimed", **change)
        assert response.success and response.sandbox == before, response
    for name, invalid in (("missing", {"failure_policy": 0}), ("claimed", {"reset_revision": "now"})):
        response = update(sandbox_name=name, **invalid)
        assert not response.success and response.message, response

    revision = "2030-01-01T00:00:00.000000002Z"
    assert update(sandbox_name="claimed", reset_revision=revision).success
    reset = wait_until("claimed", lambda info: info.phase == "Running" and info.sandbox_id != before.sandbox_id)
    for old in (revision, "2030-01-01T00:00:00.000000001Z"):
        assert update(sandbox_name="claimed", reset_revision=old).sandbox == reset

    for seconds in (int(time.time()) + 600, 0, int(time.time()) + 1):
        assert update(sandbox_name="cold", expire_time_seconds=seconds).success
    expired = wait_until("cold", lambda info: info.phase == "Expired")
    assert not expired.sandbox_id and not expired.agent_pod and expired.image == IMAGE, expired


def ids():
    info = get(sandbox_name="claimed")
    assert get(sandbox_name=info.sandbox_id).sandbox_name == "claimed"
    print(info.sandbox_id)


def api_port():
    trust = grpc.ssl_channel_credentials(Path(os.environ["SSL_CERT_FILE"]).read_bytes())
    channel = grpc.secure_channel(os.environ["SERVER"], trust)
    token = [("authorization", f"Bearer {os.environ['TOKEN']}")]
    assert get(channel, token, sandbox_name="web").phase == "Running"
    assert_rejected("UNAUTHENTICATED", listing, channel=channel)


def afterwards():
    assert get(sandbox_name="web").phase == "Running"
    create(name="later", image=IMAGE, command=SLEEP)
    for sandbox in listing().items:
        assert delete(sandbox_name=sandbox.sandbox_name).success


if __name__ == "__main__":
    globals()[sys.argv[1]]()
