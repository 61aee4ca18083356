"""Reads the context file of the command line."""

import os
import ssl
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

import yaml

from .errors import ContextError


@dataclass(frozen=True)
class Context:
    """Which cluster to connect to, and with which identity."""

    endpoints: tuple[str, ...]
    """The controllers, as `https://HOST:PORT`."""
    authorities: Path | None = None
    """PEM file with the cluster's authorities. None: those of this machine, for a public certificate."""
    certificate: Path | None = None
    """PEM file with an admin's certificate and its key."""
    token: str | None = field(default=None, repr=False)
    """An API token, or that of a session. It takes precedence over the certificate."""

    @classmethod
    def load(cls, name: str | None = None, path: Path | None = None) -> Self:
        """Returns a context as the command line would use it. By default that is the current one."""
        path = path or _default_path()
        try:
            file = yaml.safe_load(path.read_bytes()) or {}
            known, name = file.get("contexts", {}), name or file.get("current")
            if name not in known:
                missing = f"context {name!r}" if name else "current context"
                raise ContextError(f"{path} has no {missing}; existing contexts: {', '.join(known) or 'none'}")
            endpoints, token = tuple(known[name]["endpoints"]), known[name].get("token")
        except (OSError, yaml.YAMLError, AttributeError, KeyError, TypeError) as error:
            raise ContextError(f"cannot read the context file {path}: {error}") from error
        authorities, certificate = (path.with_name(f"{name}{tail}.pem") for tail in ("-ca", ""))
        token = os.environ.get("DUNLIN_API_TOKEN") or token
        return cls(endpoints, _existing(authorities), _existing(certificate), token)

    def tls(self) -> ssl.SSLContext:
        """The settings for connections to the controllers."""
        try:
            settings = ssl.create_default_context(cafile=self.authorities)
            if self.certificate and not self.token:
                settings.load_cert_chain(self.certificate)
        except OSError as error:
            raise ContextError(f"cannot read the certificates of the context: {error}") from error
        return settings


def _default_path() -> Path:
    if path := os.environ.get("DUNLIN_CONFIG"):
        return Path(path)
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "dunlin" / "contexts.yaml"


def _existing(path: Path) -> Path | None:
    return path if path.exists() else None
