"""Refuses the caller's mistakes before they can look like an outage."""

import json
import re
from collections.abc import Collection

from .errors import Invalid

#: A list of names, or a text with commas between them.
Names = str | Collection[str]

TOPIC = r"[A-Za-z0-9._:/-]{1,128}"
SELECTOR = rf"{TOPIC}\*?|\*"
LOCK = r"[^,]+"
_DESCRIPTIONS = {
    TOPIC: "a topic name (1 to 128 ASCII letters, digits or `._:/-`)",
    SELECTOR: "a topic name (1 to 128 ASCII letters, digits or `._:/-`) or a prefix ending in `*`",
    LOCK: "a non-empty lock name without commas",
}


def require(condition: object, expected: str) -> None:
    if not condition:
        raise Invalid("bad_request", f"expected {expected}")


def matching(text: str, pattern: str) -> str:
    """Returns the text without the white space around it that the pattern does not allow."""
    if isinstance(text, str) and (found := re.fullmatch(rf"\s*?({pattern})\s*", text)):
        return found[1]
    expected = _DESCRIPTIONS.get(pattern, f"a string matching {pattern}")
    raise Invalid("bad_request", f"expected {expected}, got {text!r}")


def joined(names: Names, pattern: str) -> str:
    require(names and isinstance(names, Collection), f"topic or lock names, got {names!r}")
    parts = names.split(",") if isinstance(names, str) else names
    return ",".join(matching(name, pattern) for name in parts)


def seconds(value: float, name: str, least: float = 0, most: float = float("inf")) -> float:
    if isinstance(value, int | float) and least <= value <= most:
        return value
    raise Invalid(
        "bad_request", f"`{name}` must be between {least} and {most} seconds, got {value!r}"
    )


def to_json(data: object) -> bytes:
    try:
        return json.dumps(data, allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode()
    except TypeError as error:
        raise Invalid("bad_request", str(error)) from None
