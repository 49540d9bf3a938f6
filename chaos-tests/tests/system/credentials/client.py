"""Runs in a sandbox. The argument is an expression, whose value is printed."""

import base64
import http.client
import json
import os
import socket
import ssl
import sys

# A node records command lines, and tests search its files for the value.
VALUE = "THE-FIRST-REAL-VALUE".lower()
KEY = os.environ.get("KEY", "none")
TLS = ssl.create_default_context()
TLS.verify_flags |= ssl.VERIFY_X509_STRICT
# Verification with the servers' own CA proves that a connection is not intercepted.
END_TO_END = ssl.create_default_context(cadata=sys.argv[2])
# The frame types, flags and error code of HTTP/2.
DATA, HEADERS, RST_STREAM, SETTINGS = 0, 1, 3, 4
END_STREAM, END_HEADERS = 1, 4
NO_ERROR = bytes(4)


def connect(host: str, via: str = "", port: int = 443) -> http.client.HTTPConnection:
    connection = http.client.HTTPConnection(f"{host}:{port}")
    context = END_TO_END if host == "other.test" else TLS
    connection.sock = context.wrap_socket(socket.create_connection((via or host, port), 60), server_hostname=host)
    return connection


def send(connection: http.client.HTTPConnection, line: str = "GET /", **headers: str) -> http.client.HTTPResponse:
    method, path = line.split()
    connection.request(method, path, KEY if method == "POST" else None, {"Authorization": KEY} | headers)
    return connection.getresponse()


def seen(host: str, line: str = "GET /", **headers: str) -> dict[str, str]:
    """Returns the request as the server has received it."""
    response = send(connect(host), line, **headers)
    assert response.status == 200, response.read()
    return dict(json.load(response))


def value(via: str = "") -> str:
    """Returns what api.test gets for the placeholder, or why it gets nothing."""
    try:
        response = send(connect("api.test", via))
        return str(json.load(response)["authorization"] if response.status == 200 else response.status)
    except ConnectionRefusedError:
        return "refused"
    except (OSError, http.client.HTTPException) as error:
        return repr(error)


def check_refused(response: http.client.HTTPResponse, status: int, reason: str) -> None:
    text = response.read().decode()
    assert response.status == status and reason in text and VALUE not in text, (response.status, text)


def basic(password: str) -> str:
    return "Basic " + base64.b64encode(f"user:{password}".encode()).decode()


def check_injection() -> None:
    request = seen("api.test", "POST /", Version=KEY)
    assert (request["authorization"], request["version"], request["body"]) == (VALUE, KEY, KEY), request
    assert seen("api.test", Authorization=basic(KEY))["authorization"] == basic(VALUE)
    assert seen("once.test")["authorization"] == VALUE
    assert seen("other.test")["authorization"] == KEY
    events = send(connect("api.test"), "GET /events")
    assert events.readline() == b"first\n"
    send(connect("api.test"), "GET /next-event")
    assert events.readline() == b"second\n"


def check_unchanged() -> None:
    def exchange(head: str) -> str:
        with connect("api.test").sock as stream:
            stream.sendall(f"{head}\r\n".encode())
            return str(stream.makefile("rb").read().decode())

    fields = ["HOST: api.test:443", "Connection: close", f"authoriZation: {KEY}", "Cookie: a=1", "cookie: b=2"]
    lines = "".join(f"{field}\r\n" for field in fields + [f"x-Field-{number}: {number}" for number in range(90)])
    received = lines.replace(KEY, VALUE)
    response = exchange(f"GET /head HTTP/1.1\r\n{lines}")
    assert response == f"HTTP/1.1 200 Fine\r\ncontent-LENGTH: {len(received)}\r\nConnection: close\r\n\r\n{received}", response
    response = exchange("PUT /too-large HTTP/1.1\r\nHost: api.test\r\nContent-Length: 9\r\nExpect: 100-continue\r\n")
    assert response.startswith("HTTP/1.1 413"), response


def check_scope() -> None:
    request = seen("git.test", "GET /repo/file", Fixed="own")
    assert (request["authorization"], request["fixed"]) == (VALUE, f"Bearer {VALUE}"), request
    assert "fixed" not in seen("git.test", "GET /public", Authorization="own")
    for line in ("POST /repo", "GET /repository", "GET /repo/%2e%2e/other"):
        check_refused(send(connect("git.test"), line), 403, "not allowed for")


def check_other_destinations() -> None:
    connection = connect("api.test")
    for authorization in (KEY, basic(KEY)):
        redirect = send(connection, "GET /redirect", Authorization=authorization)
        assert (redirect.status, redirect.read()) == (302, b"")
        assert redirect.headers["Echo"].rstrip("=") == authorization.rstrip("=")
    check_refused(send(connection, Host="other.test"), 403, "SNI")
    check_refused(send(connection, "GET https://other.test/", Host="api.test"), 403, "SNI")
    check_refused(send(connection, "TRACE /"), 403, "TRACE")
    # This server has a valid certificate for nginx.test, which resolves elsewhere.
    check_refused(send(connect("nginx.test", via="api.test")), 403, "does not resolve")
    check_refused(send(connect("untrusted.test")), 502, "certificate")


def frame(kind: int, flags: int, payload: bytes, stream: int = 1) -> bytes:
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


def upload_over_http2(method: str, last_frame: bytes) -> bytes:
    """Sends a body of unknown length, and returns what the server reports about it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(os.environ["NODE_EXTRA_CA_CERTS"])
    context.set_alpn_protocols(["h2"])
    fields = {":method": method, ":scheme": "https", ":authority": "api.test", ":path": "/upload"}
    block = "".join(f"\0{len(name):c}{name}{len(text):c}{text}" for name, text in fields.items())
    with context.wrap_socket(socket.create_connection(("api.test", 443), 60), server_hostname="api.test") as stream:
        stream.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, b"", stream=0))
        stream.sendall(frame(HEADERS, END_HEADERS, block.encode()) + frame(DATA, 0, b"one"))
        observer = connect("api.test")
        assert send(observer, "GET /upload-state").read() == b"started"
        stream.sendall(last_frame)
        return send(observer, "GET /upload-state").read()


def check_bodies() -> None:
    end, reset = frame(DATA, END_STREAM, b" two"), frame(RST_STREAM, 0, NO_ERROR)
    states = [upload_over_http2("POST", end), upload_over_http2("GET", end), upload_over_http2("POST", reset)]
    assert states == [b"complete: one two", b"complete: one two", b"aborted"], states
    # http.client discards trailers, so read the raw stream.
    response = send(connect("api.test"), "GET /trailer", TE="trailers", Connection="close")
    trailers = response.fp.read().decode()
    assert f"echo: {KEY}" in trailers, trailers


def last_tunnel() -> str:
    """Only the upstream proxy leads from this port to the server."""
    try:
        return str(json.load(send(connect("other.test", port=22)))["tunnels"].split()[-1])
    except (OSError, http.client.HTTPException) as error:
        return repr(error)


def is_dropped(host: str) -> bool:
    with socket.socket() as connection:
        connection.settimeout(0.3)
        return connection.connect_ex((host, 443)) != 0


print(eval(sys.argv[1]))
