"""The network of a sandbox: credentials, the upstream proxy, and the entries of its egress log."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Self, TypedDict


@dataclass(frozen=True, kw_only=True)
class Credential:
    """A key of a Secret that the node adds to HTTPS requests to `hosts`. The variable `env` gets only a placeholder."""

    env: str
    secret: str
    key: str
    hosts: Sequence[str]
    methods: Sequence[str] = ()
    paths: Sequence[str] = ()


@dataclass(frozen=True)
class Proxy:
    """An upstream proxy, `http://HOST:PORT` or `socks5://HOST:PORT`. The Secret has the keys username and password."""

    url: str
    secret: str = ""


class NetworkOptions(TypedDict, total=False):
    """The network rules that can change while a sandbox runs."""

    egress: Sequence[str]
    deny: Sequence[str]
    credentials: Sequence[Credential]
    proxy: Proxy | None


@dataclass(frozen=True)
class EgressEntry:
    """A DNS query, or a TCP or UDP connection."""

    time: datetime
    allowed: bool
    protocol: str
    name: str
    address: str
    port: int

    @classmethod
    def _from_message(cls, entry: Any) -> Self:
        return cls(datetime.fromtimestamp(entry.time.seconds, UTC), entry.allowed, entry.protocol, entry.name, entry.address, entry.port)


def fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Converts the options to the fields of `spec.network`."""
    proxy = options.get("proxy")
    if not isinstance(proxy, Proxy | None):
        raise TypeError("proxy= takes a Proxy")
    return {
        "egress": _list("egress", options.get("egress", ())),
        "deny": _list("deny", options.get("deny", ())),
        "credentials": [_credential(credential) for credential in options.get("credentials", ())],
        "proxy": {"url": proxy.url, "secret_name": proxy.secret} if proxy else None,
    }


def _credential(credential: object) -> dict[str, Any]:
    if not isinstance(credential, Credential):
        raise TypeError("credentials= takes a list of Credential")
    return {
        "env": credential.env,
        "secret_key_ref": {"name": credential.secret, "key": credential.key},
        "hosts": _list("hosts", credential.hosts),
        "methods": _list("methods", credential.methods),
        "paths": _list("paths", credential.paths),
    }


def _list(name: str, values: Sequence[str]) -> list[str]:
    if isinstance(values, str):
        raise TypeError(f"{name}= takes a list")
    return list(values)
