"""Sends each request to any controller that responds, and repeats it where that is safe."""

import ssl
import time
import uuid
from collections.abc import Callable
from functools import cache

import httpx

from .context import SOCKET, Context
from .description import takes_key
from .errors import ContextError, Unreachable

# How long a request is repeated. An election, or the restart of a controller, is over by then.
RETRY_LIMIT_S = 20.0
# Pause after each controller was tried: a fraction of an election.
RETRY_PAUSE_S = 0.25
# A restored cluster sends this header, and gets it back. Controllers from before the restore refuse a request with it.
RESTORED = "Dunlin-Restored"


class Failover(httpx.BaseTransport):
    """The transport of a cluster's HTTP client. It keeps to the controller that has responded last."""

    def __init__(self, context: Context) -> None:
        if not context.endpoints:
            raise ContextError("no controller to connect to")
        tls = cache(context.tls)
        self._controllers = [_controller(endpoint, tls) for endpoint in context.endpoints]
        self._current = 0
        self._restored = context.restored

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        if takes_key(request.method, request.url.raw_path.decode().partition("?")[0]):
            request.headers.setdefault("Idempotency-Key", uuid.uuid4().hex)
        is_safe = request.method == "GET" or "Idempotency-Key" in request.headers
        deadline = time.monotonic() + RETRY_LIMIT_S
        while True:
            is_last = time.monotonic() > deadline
            for tried in range(1, len(self._controllers) + 1):
                gives_up = is_last and tried == len(self._controllers)
                if response := self._send(request, is_safe=is_safe, gives_up=gives_up):
                    return response
                self._current = (self._current + 1) % len(self._controllers)
            time.sleep(RETRY_PAUSE_S)

    def _send(self, request: httpx.Request, *, is_safe: bool, gives_up: bool) -> httpx.Response | None:
        """None: the next controller should be tried."""
        url, transport = self._controllers[self._current]
        request.url = request.url.copy_with(scheme=url.scheme, netloc=url.netloc)
        request.headers["Host"] = url.netloc.decode()
        if self._restored:
            request.headers[RESTORED] = self._restored
        try:
            response = transport.handle_request(request)
        except httpx.TransportError as error:
            was_sent = not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
            if gives_up or (was_sent and not is_safe):
                raise Unreachable(f"no response from {url}: {error!r}") from error
            return None
        self._restored = response.headers.get(RESTORED, self._restored)
        if response.status_code != httpx.codes.SERVICE_UNAVAILABLE or gives_up or not is_safe:
            return response
        response.close()
        return None

    def close(self) -> None:
        for _, transport in self._controllers:
            transport.close()


def _controller(endpoint: str, tls: Callable[[], ssl.SSLContext]) -> tuple[httpx.URL, httpx.HTTPTransport]:
    if endpoint.startswith(SOCKET):
        return httpx.URL("http://localhost"), httpx.HTTPTransport(uds=endpoint.removeprefix(SOCKET))
    url = httpx.URL(endpoint if "://" in endpoint else f"https://{endpoint}")
    if url.scheme != "https":
        raise ContextError(f"{endpoint!r} is not encrypted, and controllers accept only TLS")
    return url, httpx.HTTPTransport(verify=tls())
