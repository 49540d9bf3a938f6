"""Runs in a pod: describes each request on port 8080 and, with TLS, on 8443. Also a webhook that denies."""

import json
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.headers["Upgrade"]:
            self.wfile.write(b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
            self.wfile.writelines(self.rfile)
            return
        peer = self.connection.getpeercert() if isinstance(self.connection, ssl.SSLSocket) else None
        headers = {name.lower(): self.headers.get_all(name) for name in self.headers}
        self.respond({"path": self.path, "headers": headers, "peer": peer and peer["subject"][0][0][1]})

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.respond(review | {"response": {"uid": review["request"]["uid"], "status": {"message": self.path}}})

    def respond(self, body: Any) -> None:
        encoded = json.dumps(body).encode()
        self.send_response(200)
        self.send_header("Set-Cookie", "a=b")
        self.send_header("Content-Length", str(len(encoded)))
        self.end_headers()
        self.wfile.write(encoded)


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/app/tls.crt", "/app/tls.key")
context.load_verify_locations("/app/front-proxy.crt")
context.verify_mode = ssl.CERT_OPTIONAL
secure = ThreadingHTTPServer(("", 8443), Handler)
secure.socket = context.wrap_socket(secure.socket, server_side=True)
threading.Thread(target=secure.serve_forever).start()
ThreadingHTTPServer(("", 8080), Handler).serve_forever()
