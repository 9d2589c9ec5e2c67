"""The entry point of the package."""

import os
import re
import socket
import sys
import uuid
from collections.abc import Mapping, Sequence
from types import EllipsisType
from typing import Any

from ._channel import Channels
from ._lease import Lease
from ._lock import RELEASE_DELAY, Lock, node_name
from ._registration import Registration
from ._settings import Settings
from ._sidecar import File, Sidecar, variable
from ._views import Election, Service


class Client:
    """Uses the sidecar on this host, from any thread or event loop, and also after a fork. It does not need to be closed.

    Its methods send no request. They return objects for `with` and `async with`. All times are in seconds, and `wait` limits
    how long entering the statement is retried; `None` means forever. Once a registration or a view has started, its
    requests are retried without a limit.

    The arguments default to `QUORATE_HTTP` (or 127.0.0.1:7601), `QUORATE_TOKEN`, `QUORATE_TOKEN_FILE`, `QUORATE_TLS_CA`,
    `QUORATE_TLS_CERT`, `QUORATE_TLS_KEY` and `QUORATE_CLIENT_NAME`. An `https://` address enables TLS.

    `QUORATE_NAMESPACE` is rejected, and so is a misspelling of it or of `QUORATE_HTTP`.

    Raises `ValueError` if `QUORATE_LOCK_TTL_MS` is invalid. Warnings go to the logger `quorate`, and exceptions from
    its handlers or filters to stderr.

    If one address of a host name does not accept a connection within 250 ms, or does not respond to the TLS handshake,
    the library tries the next. Otherwise, an address that accepts the connection and then stays silent makes the
    request time out.

    The library sends all requests from one background thread, so a blocked event loop does not delay renewals. Many
    busy threads do, as does an extension that keeps the interpreter lock. Choose a longer `ttl` for such programs.

    The locks of a client share their requests, on at most four connections, so create one client for the process.

    Under gevent, the background thread is a real thread, so blocking drivers do not delay renewals either. Waiting for
    a lock blocks only the calling greenlet. Trio is not supported.

    A client can be created before a fork, as with `gunicorn --preload`. Locks and registrations stay with the parent.
    The child resumes services and settings at its first read. All of its threads wait up to a second for the current
    state, and after that read the inherited one as `stale`.
    """

    def __init__(
        self,
        address: str | None = None,
        *,
        token: str | None = None,
        token_file: File | None = None,
        tls_ca: File | None = None,
        tls_cert: File | None = None,
        tls_key: File | None = None,
        name: str | None = None,
    ) -> None:
        self._sidecar = Sidecar(address, token, token_file, {"CA": tls_ca, "CERT": tls_cert, "KEY": tls_key})
        self._channels = Channels(self._sidecar)
        self._name = name or variable("QUORATE_CLIENT_NAME")
        self._ttl = default_ttl()
        self._host = socket.gethostname()
        self._program = os.path.basename(sys.argv[0]) if sys.argv else ""

    def lock(
        self,
        name: str,
        key: str | int | uuid.UUID | EllipsisType = ...,
        *,
        wait: float | None = 3,
        ttl: float | None = None,
        release_delay: float = RELEASE_DELAY,
    ) -> Lock:
        """Returns the lock `/locks/NAME/KEY`, or `/locks/NAME` without a key. A name that starts with `/` is the path itself.

        Any text is a valid key, and has the same lock as in Rust's `Locks`. With `wait=0`, it does not wait for another holder.
        If this process dies, the next holder waits for up to `ttl`, which defaults to `QUORATE_LOCK_TTL_MS`, or 10 s.

        After a body that was interrupted, as `Lock` defines it, the lock is kept for `release_delay`. Choose the time that a
        commit can take, or 0 if all writes are fenced. Raises `ValueError` if a time is invalid.
        """
        if not name:
            raise ValueError("invalid lock name: it is empty")
        path = name if name.startswith("/") else f"/locks/{name}"
        if key is not ...:
            path = f"{path.removesuffix('/')}/{node_name(key)}"
        ttl = self._ttl if ttl is None else ttl
        holder = self._holder(self._name or self._program or "python", None)
        return Lock(Lease(self._channels, path, "lock", wait, ttl, holder), release_delay)

    def lead(
        self,
        path: str,
        *,
        name: str | None = None,
        address: str | None = None,
        wait: float | None = None,
        ttl: float | None = None,
        release_delay: float = RELEASE_DELAY,
    ) -> Lock:
        """Returns a lock that is the leadership of the election at `path`. Observers see `name` and `address`.

        `ttl` and `release_delay` are as in `lock`.
        """
        name = name or self._name or f"{self._host}-{os.getpid()}"
        ttl = self._ttl if ttl is None else ttl
        return Lock(Lease(self._channels, path, "election", wait, ttl, self._holder(name, address)), release_delay)

    def election(self, path: str, *, wait: float | None = 10) -> Election:
        """Returns a view of who leads the election at `path`."""
        return Election(self._sidecar, wait, {"at": path})

    def register(
        self,
        service: str,
        port: int,
        *,
        checks: Sequence[Mapping[str, Any]] = ({"tcp": True},),
        id: str | None = None,
        address: str | None = None,
        tls: bool = False,
        zone: str | None = None,
        weight: int | None = None,
        tags: Sequence[str] | None = None,
        metadata: dict[str, str] | None = None,
        wait: float | None = 10,
        drain: float | None = 1,
    ) -> Registration:
        """Returns the registration of an instance, with the fields and checks of `POST services/register`.

        If the process handles SIGTERM, the signal stops the registration. Gunicorn and Uvicorn receive it `drain` seconds later,
        so that callers can notice, and other handlers immediately. With `drain=None`, the registration ignores the signal.

        An unresponsive sidecar adds up to 5 s to the shutdown. A second SIGTERM is passed on immediately.

        The library wraps the existing handler, so register on the main thread, after the server has installed it. Other
        handlers, including your own and those from `loop.add_signal_handler`, run without the delay, even if they call
        the server's handler. If the signal kills the process, its instance stays up until its health check fails, or for at most 10 s.

        The wrapper keeps the signal's `siginterrupt` setting and any native handler, such as that of
        `faulthandler.register`, except in a Python that was built without `ctypes`. Python runs handlers on the main
        thread, so a call that blocks there can delay the deregistration. In Gunicorn's sync workers, that includes
        reading a socket without a timeout, so register in the master process. After the registration has stopped, the
        wrapper only passes the signal on.

        Gunicorn's workers can register too, but SIGHUP stops the old workers without waiting for the new ones, so the
        instance can disappear briefly.
        """
        instance = {"service": service, "port": port, "checks": [dict(check) for check in checks], "id": id, "address": address}
        details = {"tls": tls, "zone": zone, "weight": weight, "tags": tags, "metadata": metadata}
        return Registration(self._sidecar, wait, instance | details, drain)

    def service(self, name: str, *, tag: str | None = None, zone: str | None = None, wait: float | None = 10) -> Service:
        """Returns a view of the instances of a service, or of those with a tag or in a zone. It does not have to exist yet."""
        return Service(self._sidecar, wait, {"at": name, "tag": tag, "zone": zone})

    def settings(self, application: str, *, profiles: Sequence[str] = (), wait: float | None = 10) -> Settings:
        """Returns a view of the settings of an application. A later profile overrides an earlier one."""
        profile = profiles if isinstance(profiles, str) else ",".join(profiles)
        return Settings(self._sidecar, wait, {"at": application, "profile": profile or None})

    def _holder(self, name: str, address: str | None) -> dict[str, Any]:
        holder = {"name": name, "host": self._host or None, "pid": os.getpid()}
        return holder if address is None else holder | {"address": address}


def default_ttl() -> float:
    value = variable("QUORATE_LOCK_TTL_MS") or "10000"
    # The same range as in Node.js, whose numbers are exact up to 15 digits.
    if not re.fullmatch(r"0*[1-9][0-9]{0,14}", value):
        raise ValueError(f'invalid value "{value}" for QUORATE_LOCK_TTL_MS: expected a positive whole number of milliseconds')
    return int(value) / 1000
