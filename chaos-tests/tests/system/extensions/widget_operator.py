"""Runs in a pod: a kopf operator that keeps a ConfigMap for each Widget, and registers its own webhooks."""

import base64
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import kopf

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


async def serve_webhooks(handler: kopf.WebhookFn) -> AsyncIterator[kopf.WebhookClientConfig]:
    server = kopf.WebhookServer(addr="0.0.0.0", port=9443, certfile="/app/tls.crt", pkeyfile="/app/tls.key")
    ca = base64.b64encode(Path("/app/tls.crt").read_bytes()).decode()
    async for _ in server(handler):
        yield {"service": {"namespace": "default", "name": "operator", "port": 443, "path": ""}, "caBundle": ca}


@kopf.on.startup()
def configure(settings: kopf.OperatorSettings, **_: Any) -> None:
    settings.admission.server = serve_webhooks
    settings.admission.managed = "widgets.example.com"


@kopf.on.mutate("widgets", operations=["CREATE"])
def paint(patch: kopf.Patch, **_: Any) -> None:
    patch.spec["color"] = "blue"


@kopf.on.validate("widgets")
def limit(spec: kopf.Spec, **_: Any) -> None:
    if spec["size"] > 10:
        raise kopf.AdmissionError("too large", code=403)


@kopf.on.create("widgets")
async def build(name: str, namespace: str, spec: kopf.Spec, **_: Any) -> str:
    child = {"metadata": {"name": name}, "data": {"color": spec["color"]}}
    kopf.adopt(child)
    url = f"https://kubernetes.default.svc/api/v1/namespaces/{namespace}/configmaps"
    tls = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    headers = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"}
    async with aiohttp.ClientSession() as session, session.post(url, json=child, ssl=tls, headers=headers) as response:
        if response.status not in (201, 409):
            raise kopf.TemporaryError(await response.text(), delay=1)
    return "done"


@kopf.on.delete("widgets")
def release(**_: Any) -> None:
    """Makes kopf add and remove a finalizer."""
