"""Chooses the controllers, the identity and the project by the rules of the command line: see docs/clients.md."""

import hashlib
import os
import socket
import ssl
import warnings
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self
from urllib.parse import urlsplit

import yaml

from .errors import ContextError, Unreachable

SOCKET = "unix:"
# A controller that is down is left for the next after this time.
CONNECT_TIMEOUT_S = 3.0


@dataclass(frozen=True)
class Context:
    """Which cluster to connect to, with which identity, and in which project."""

    endpoints: tuple[str, ...]
    """The controllers, as `https://HOST:PORT`."""
    authorities: Path | None = None
    """PEM file with the cluster's authorities. None: those of this machine, for a public certificate."""
    certificate: Path | None = None
    """PEM file with an admin's certificate and its key."""
    token: str | None = field(default=None, repr=False)
    """An API token, or that of a session. It takes precedence over the certificate."""
    authority: str | None = None
    """Fingerprint of the cluster's authority, in place of `authorities`."""
    project: str | None = None
    """The project that all requests are within."""
    restored: str | None = None
    """The last restore of the cluster that the context has seen. Controllers from before it refuse the client."""

    @classmethod
    def load(
        cls,
        name: str | None = None,
        path: Path | str | None = None,
        *,
        endpoints: Sequence[str] | str | None = None,
        token: str | None = None,
        authority: str | None = None,
        project: str | None = None,
    ) -> Self:
        """Arguments come before environment variables, and those before the context: by default the current one."""
        if name and (endpoints or authority):
            raise ContextError("a context cannot be combined with endpoints or an authority")
        for argument, value in (("token", token), ("project", project)):
            if value is not None and not value.strip():
                raise ContextError(f"{argument} is empty")
        if not name:
            endpoints = endpoints or os.environ.get("DUNLIN_ENDPOINT")
            authority = authority or os.environ.get("DUNLIN_AUTHORITY")
        urls, project = _urls(endpoints or ()), project or os.environ.get("DUNLIN_PROJECT") or None
        if authority:
            return cls(urls, token=_token(token, is_strict=True), authority=authority, project=project)
        file = _ContextFile(Path(path or _default_path()), name)
        urls = urls or file.endpoints()
        token = _token(token, is_strict=file.beside(".strict") is not None) or file.session(urls)
        restored = (mark := file.beside(".restored")) and mark.read_text().strip()
        return cls(urls, file.beside("-ca.pem"), file.beside(".pem"), token, project=project, restored=restored or None)

    def tls(self) -> ssl.SSLContext:
        """The settings for connections to the controllers. With a fingerprint, this fetches the authority."""
        pinned = _fetch_authority(_urls(self.endpoints), self.authority) if self.authority else None
        try:
            settings = ssl.create_default_context(cafile=self.authorities, cadata=pinned)
            if self.certificate and not self.token:
                settings.load_cert_chain(self.certificate)
        except OSError as error:
            raise ContextError(f"cannot read the certificates of the context: {error}") from error
        return settings


class _ContextFile:
    """The context file of the command line, and the context of it that is used."""

    def __init__(self, path: Path, name: str | None) -> None:
        try:
            file = (yaml.safe_load(path.read_bytes()) if path.exists() else None) or {}
            contexts = file.get("contexts", {}).items()
            self._known = {key: (_urls(one["endpoints"]), one.get("token")) for key, one in contexts}
        except (OSError, yaml.YAMLError, AttributeError, KeyError, TypeError) as error:
            raise ContextError(f"cannot read the context file {path}: {error}") from error
        self._path, self._name = path, name or file.get("current")

    def endpoints(self) -> tuple[str, ...]:
        if self._name not in self._known:
            missing = f"context {self._name!r}" if self._name else "current context"
            raise ContextError(f"{self._path} has no {missing}; existing contexts: {', '.join(self._known) or 'none'}")
        return self._known[self._name][0]

    def session(self, urls: tuple[str, ...]) -> str | None:
        """The token of a login is sent only to the controllers that have issued it."""
        contexts = (self._known[name] for name in (self._name, *sorted(self._known)) if name in self._known)
        return next((token for endpoints, token in contexts if endpoints == urls), None)

    def beside(self, tail: str) -> Path | None:
        path = self._path.with_name(f"{self._name}{tail}".replace("/", "_"))
        return path if self._name and path.exists() else None


def _default_path() -> Path:
    if path := os.environ.get("DUNLIN_CONFIG"):
        return Path(path)
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "dunlin" / "contexts.yaml"


def _urls(endpoints: Sequence[str] | str) -> tuple[str, ...]:
    texts = (text.strip().rstrip("/") for text in (endpoints.split(",") if isinstance(endpoints, str) else endpoints))
    return tuple(text if text.startswith(SOCKET) or "://" in text else f"https://{text}" for text in texts)


def _token(given: str | None, *, is_strict: bool) -> str | None:
    token = given or os.environ.get("DUNLIN_API_TOKEN")
    # A pipeline whose secret is missing must not get the rights of the context.
    if token is not None and not token.strip():
        mistake = "DUNLIN_API_TOKEN is empty; unset it to use the context's identity"
        if is_strict:
            raise ContextError(mistake)
        warnings.warn(f"{mistake}. `dunlin context strict` makes this an error", stacklevel=3)
    return token and token.strip()


def _fetch_authority(urls: tuple[str, ...], fingerprint: str) -> bytes:
    """Controllers send their authorities in the handshake. Nothing else passes over this unverified connection."""
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
    problems = []
    for url in map(urlsplit, urls):
        try:
            plain = socket.create_connection((url.hostname or "", url.port or 443), CONNECT_TIMEOUT_S)
            with plain, unverified.wrap_socket(plain) as connection:
                chain = {hashlib.sha256(der).hexdigest(): der for der in _chain(connection)}
        except (OSError, ValueError) as error:
            problems.append(f"{url.geturl()}: {error}")
            continue
        if found := chain.get(fingerprint.strip().lower()):
            return found
        raise ContextError(f"{url.geturl()} has no authority with the fingerprint {fingerprint}")
    raise Unreachable(f"no response from {'; '.join(problems)}")


def _chain(connection: Any) -> list[bytes]:
    # The method is public from Python 3.13 on.
    if hasattr(connection, "get_unverified_chain"):
        return list(connection.get_unverified_chain())
    return [ssl.PEM_cert_to_DER_cert(one.public_bytes()) for one in connection._sslobj.get_unverified_chain()]
