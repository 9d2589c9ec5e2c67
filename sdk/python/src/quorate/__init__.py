"""Locks, leader election, service discovery and live settings with Quorate. Start with `Client`."""

from ._client import Client
from ._errors import (
    LockBusyError,
    LockError,
    LockLostError,
    LockNestedError,
    LockRejectedError,
    LockUnavailableError,
    QuorateError,
)
from ._lock import Lock
from ._registration import Registration
from ._settings import Settings
from ._views import Election, Instance, Leader, Service

__all__ = [
    "Client",
    "Election",
    "Instance",
    "Leader",
    "Lock",
    "LockBusyError",
    "LockError",
    "LockLostError",
    "LockNestedError",
    "LockRejectedError",
    "LockUnavailableError",
    "QuorateError",
    "Registration",
    "Service",
    "Settings",
]
