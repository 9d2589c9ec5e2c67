"""The exceptions. Those of locks correspond to the variants of Rust's `LockError`."""


class QuorateError(Exception):
    """A failed operation. `code` is a code of the HTTP API, `unreachable`, `no_instance` or the kind of a `LockError`.

    The message can contain paths and keys, so respond to a remote caller with `status` and `public_message` instead.
    """

    status = 500
    public_message = "internal error; see the service's log"

    def __init__(self, message: str, code: str = "unavailable", reason: str | None = None) -> None:
        super().__init__(message)
        self.code, self.reason = code, reason
        if code == "no_instance":
            self.status, self.public_message = 503, "a required service is unavailable; retry later"


class LockError(QuorateError):
    """Work under the lock at `path` did not start, or was interrupted. If `retryable`, it did not start and a retry may succeed."""

    kind: str
    retryable = False

    def __init__(self, message: str, path: str = "", reason: str | None = None) -> None:
        super().__init__(message, self.kind, reason)
        self.path = path


class LockBusyError(LockError):
    """Another holder had the lock for the whole wait."""

    kind, status, retryable = "busy", 409, True
    public_message = "another request for this resource is in progress; retry later"


class LockUnavailableError(LockError):
    """The sidecar or the ensemble could not grant the lock in time."""

    kind, status, retryable = "unavailable", 503, True
    public_message = "the request was not processed because locks are unavailable; retry later"


class LockLostError(LockError):
    """The lock was lost during the work, which may have had some or all of its effects. `reason` is `Lock.lost_reason`."""

    kind, status = "interrupted", 504
    public_message = "the request was interrupted; check its outcome before you retry"


class LockNestedError(LockError):
    """The caller already holds this lock, and would wait for itself."""

    kind = "nested"


class LockRejectedError(LockError):
    """The request failed for a reason that needs an operator, such as a missing permission. See `__cause__`."""

    kind = "rejected"
