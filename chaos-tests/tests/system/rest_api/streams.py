"""Tests the official client's stream and portforward, and misbehaving WebSocket clients.

Arguments: the port of an echo server in the pod `host`, and a token that may only read.
"""

import json
import ssl
import struct
import sys
from typing import Any

import websocket
from kubernetes import client, config
from kubernetes.stream import portforward, stream

V4 = "v4.channel.k8s.io"
V5 = "v5.channel.k8s.io"
SPDY = "SPDY/3.1+portforward.k8s.io"

port, reader_token = int(sys.argv[1]), sys.argv[2]
config.load_kube_config()
settings = client.Configuration.get_default_copy()
api = client.CoreV1Api()


def run(script, **options):
    command = ["sh", "-c", script]
    call = api.connect_get_namespaced_pod_exec
    return stream(call, "host", "default", command=command, stdout=True, stderr=True, **options)


def connect(path, protocol, token=None, **options):
    """Opens a WebSocket as the administrator, or with this token."""
    tls = {"cert_reqs": ssl.CERT_REQUIRED, "ca_certs": settings.ssl_ca_cert}
    if settings.tls_server_name:
        tls["server_hostname"] = settings.tls_server_name
    if settings.cert_file:
        tls.update(certfile=settings.cert_file, keyfile=settings.key_file)
    admin_authorization = next(iter(settings.api_key.values()), None)
    authorization = f"Bearer {token}" if token else admin_authorization
    return websocket.create_connection(
        settings.host.replace("https", "wss") + "/api/v1/namespaces/default/pods/" + path,
        header=[f"Authorization: {authorization}"] if authorization else [],
        subprotocols=[protocol],
        sslopt=tls,
        timeout=60,
        **options,
    )


def rejection_status(path, protocol=V5, **options):
    try:
        connect(path, protocol, **options)
    except websocket.WebSocketBadStatusException as error:
        return error.status_code
    raise AssertionError(f"{path} was not refused")


def read_until_close(socket):
    """Returns the messages, and the server's close code."""
    messages: list[Any] = []
    while True:
        opcode, data = socket.recv_data()
        if opcode == websocket.ABNF.OPCODE_CLOSE:
            return messages, struct.unpack("!H", data[:2])[0]
        messages.append(data)


# A client that reads nothing stays connected, and must not block the other streams.
stalled = connect("host/exec?command=yes&stdout=true", V5)

assert run("echo hello") == "hello\n"
process = run("read line; echo $line; echo err >&2; exit 3", stdin=True, _preload_content=False)
process.write_stdin("typed\n")
process.run_forever(timeout=60)
assert (process.read_stdout(), process.read_stderr(), process.returncode) == ("typed\n", "err\n", 3)
log = api.read_namespaced_pod_log("talks", "default", tail_lines=1, _preload_content=False)
assert log.read() == b"last\n"

messages, code = read_until_close(connect("host/exec?command=echo&command=v4&stdout=1", V4))
assert (messages[:2], code) == ([b"\x01", b"\x01v4\n"], 1000), messages
assert json.loads(messages[2][1:])["status"] == "Success"

call = api.connect_get_namespaced_pod_portforward
forward = portforward(call, "host", "default", ports=f"{port},1")
echo, closed = forward.socket(port), forward.socket(1)
assert closed.recv(1) == b"" and "port 1" in forward.error(1)
sent = bytes(range(256)) * 4096
echo.sendall(sent)
received = b""
while len(received) < len(sent):
    chunk = echo.recv(1 << 16)
    assert chunk, len(received)
    received += chunk
assert received == sent and forward.error(port) is None
forward.close()

true = "/exec?command=true&stdout=true"
assert rejection_status("host" + true, token=reader_token) == 403
assert rejection_status("host" + true, origin="https://other.example") == 403
assert rejection_status("nobody" + true) == 404
assert rejection_status("talks" + true) == 400
assert rejection_status("host" + true + "&container=other") == 400
assert rejection_status("host" + true, protocol="channel.k8s.io") == 400
assert rejection_status("host/exec?stdout=true") == 400
assert rejection_status("host/portforward?ports=0", protocol=V4) == 400

# A message of 1 GiB is rejected as soon as its header arrives.
oversized = connect("host/exec?command=cat&stdin=true&stdout=true", V5)
oversized.sock.sendall(b"\x82\xff" + struct.pack("!Q", 1 << 30) + bytes(4))
assert read_until_close(oversized)[1] == 1009

# A control frame of 16 MiB gets a GOAWAY.
spdy = connect("host/portforward", SPDY)
spdy.send_binary(b"\x80\x03\x00\x01\x00\xff\xff\xff")
assert [message[:4] for message in read_until_close(spdy)[0]] == [b"\x80\x03\x00\x07"]

assert stalled.recv() == b"\x01" and stalled.recv().startswith(b"\x01y\n")
