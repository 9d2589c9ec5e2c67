"""The live settings of an application."""

import re
from collections.abc import Callable
from typing import Any

from ._errors import QuorateError
from ._views import View

BOOLEANS = dict.fromkeys(("true", "on", "yes", "1"), True) | dict.fromkeys(("false", "off", "no", "0"), False)
UNITS = {"ns": 1e-9, "us": 1e-6, "ms": 1e-3, "": 1e-3, "s": 1, "m": 60, "h": 3600, "d": 86400}
BRACKETS = r"\[([^\[\]]+)\](?=\Z|[.\[])"
KEY_PART = re.compile(rf"{BRACKETS}|((?:(?!{BRACKETS})[^.])+)")
NOT_RESTORED = "its placeholders may refer to settings that the new ensemble lacks; restore them, or restart this program"


class Settings(View[dict[tuple[str, ...], Any]]):
    """The effective settings. Keys are relaxed: `max-pool-size`, `maxPoolSize` and `MAX_POOL_SIZE` are the same key.

    A getter raises `QuorateError` with the code `not_found` if the key is not set and there is no default, and with the
    code `invalid` if the value does not have its type, has an unresolved placeholder, or is hidden by an ACL. Except for
    `get` and `get_raw`, an empty value counts as not set.
    """

    _route, _field, _key, _is_atomic = "config", "settings", "key", True
    _ensemble_id: str | None = None
    # The paths of the contexts that have been empty since the ensemble was replaced.
    _awaited: frozenset[str] = frozenset()

    def __contains__(self, key: str) -> bool:
        return self._find(key) is not None

    def get(self, key: str, default: str | None = None) -> str:
        """Returns the value, with its placeholders resolved."""
        return self._get(key, default, str, "text")

    def get_raw(self, key: str, default: str | None = None) -> str:
        """Returns the value as it is stored, for a program that expands `${...}` itself."""
        return self._get(key, default, str, "text", "raw")

    def get_int(self, key: str, default: int | None = None) -> int:
        """Parses `42`, `0xFF`, `#FF` or a size such as `10MB`, in powers of 1024."""
        return self._get(key, default, integer, "an integer")

    def get_float(self, key: str, default: float | None = None) -> float:
        """Parses a number."""
        return self._get(key, default, float, "a number")

    def get_bool(self, key: str, default: bool | None = None) -> bool:
        """Parses `true`, `on`, `yes` and `1`, and their opposites."""
        return self._get(key, default, lambda text: BOOLEANS[text.strip().lower()], "true, false, on, off, yes, no, 1 or 0")

    def get_duration(self, key: str, default: float | None = None) -> float:
        """Parses `10s`, `PT10S` or a number of milliseconds, and returns seconds."""
        return self._get(key, default, seconds, "a duration such as 10s")

    def _get[T](self, key: str, default: T | None, parse: Callable[[str], T], expected: str, field: str = "value") -> T:
        setting = self._find(key)
        if setting is None or (parse is not str and setting["value"] is not None and not setting["value"].strip()):
            if default is None:
                raise QuorateError(f"the setting {key} of {self._query['at']} is not set", "not_found")
            return default
        try:
            if setting[field] is not None:
                return parse(setting[field])
        except (ValueError, KeyError):
            # The parser's error would show the value, which can be a secret.
            pass
        raise QuorateError(f"invalid value for {key} ({setting['from']}): {setting.get('error') or f'expected {expected}'}", "invalid")

    def _find(self, key: str) -> Any:
        """Returns the setting or `None`. A key below a hidden node may be set, so it has a setting without a value."""
        settings = self._current()
        wanted = parts(key)
        if wanted in settings:
            return settings[wanted]
        for length in range(1, len(wanted)):
            above = settings.get(wanted[:length])
            if above and above.get("hidden"):
                return above | {"value": None, "raw": None, "error": f"an ACL hides the settings below {above['key']}; grant read access"}
        return None

    def _parse(self, item: Any) -> tuple[tuple[str, ...], Any]:
        return parts(item["key"]), item

    def _combine(self, items: list[tuple[tuple[str, ...], Any]]) -> dict[tuple[str, ...], Any]:
        return dict(items)

    def _merge(self, state: dict[tuple[str, ...], Any], page: dict[str, Any]) -> dict[tuple[str, ...], Any]:
        """Keeps the settings of each context until a new, empty ensemble has any there, so that the defaults do not return."""
        contexts = page["contexts"]
        empty = frozenset(context["path"] for context in contexts if context["empty"])
        if page["ensemble_id"] == self._ensemble_id:
            self._awaited &= empty
        else:
            # An ensemble that starts with any settings was restored, and applies as a whole.
            self._awaited = empty if len(empty) == len(contexts) else frozenset()
        self._ensemble_id = page["ensemble_id"]

        def rank(setting: Any) -> int:
            return next(index for index, context in enumerate(contexts) if setting["from"].startswith(context["path"] + "/"))

        prefixes = tuple(f"{path}/" for path in self._awaited)
        previous = self._state if self._state and prefixes else {}
        lost = {key: old for key, old in previous.items() if old["from"].startswith(prefixes)}
        kept = {key: old for key, old in lost.items() if key not in state or rank(old) < rank(state[key])}
        self._keeps_old_state = bool(kept)
        if not kept:
            return state
        # The sidecar has resolved the placeholders without the kept settings.
        for key, new in state.items():
            if key not in kept and "${" in (new["raw"] or ""):
                is_unchanged = key in previous and previous[key]["raw"] == new["raw"]
                kept[key] = previous[key] if is_unchanged else new | {"value": None, "error": NOT_RESTORED}
        return state | kept


def parts(key: str) -> tuple[str, ...]:
    """Splits a key, and normalizes the parts that are not in brackets."""
    return tuple(part[1] or re.sub("[-_]", "", part[2]).lower() for part in KEY_PART.finditer(key))


def integer(text: str) -> int:
    text = "".join(text.split())
    if hexadecimal := re.fullmatch(r"(-?)(?:0[xX]|#)([0-9a-fA-F]+)", text):
        return int(hexadecimal[1] + hexadecimal[2], 16)
    if decimal := re.fullmatch(r"([+-]?[0-9]+)(?:([KMGT])?B)?", text):
        return int(decimal[1]) << 10 * " KMGT".index(decimal[2] or " ")
    raise ValueError


def seconds(text: str) -> float:
    text = text.strip().lower()
    if simple := re.fullmatch(r"\+?(\d+)([a-z]*)", text):
        return int(simple[1]) * UNITS[simple[2]]
    if iso := re.fullmatch(r"\+?p(?=.)(?:(\d+)d)?(?:t(?=.)(?:(\d+)h)?(?:(\d+)m)?(?:(\d+(?:\.\d*)?)s)?)?", text.replace(",", ".")):
        return sum(float(number or 0) * UNITS[unit] for number, unit in zip(iso.groups(), "dhms", strict=True))
    raise ValueError
