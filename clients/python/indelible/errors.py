"""The exceptions of the client, and the error codes of the API that they stand for."""

import json
import re


class Error(Exception):
    """A call has failed. `code` is the stable error code of the API."""

    #: Whether a write may be in the log despite this error, now or within the next minute.
    may_have_applied = False

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        doubt = " (the write may have been applied)" if self.may_have_applied else ""
        return f"{self.code}: {self.message}{doubt}"


class Unavailable(Error):
    """No gateway has reached a majority of the cluster before the deadline."""


class Conflict(Error):
    """The condition `if_last` is false."""

    #: The slot of the topic's last event, if it has one.
    last_slot: int | None = None


class Busy(Error):
    """Another holder has the lock."""


class LockLost(Error):
    """The lease has expired, or the lock was broken."""


class Gap(Error):
    """Retention has cut unread changes (`gone`), or the position is of another log."""


class Closed(Error, RuntimeError):
    """The client is closed. `with Client(...)` ends without passing this on."""


class Invalid(Error, ValueError, TypeError):
    """The caller has made a mistake. Callers of 0.6.0 catch it by any of these types."""


def from_json(text: str) -> Error:
    answer = json.loads(text)
    code, message = answer["error"], answer["message"]
    if not re.fullmatch("[a-z_]+", code):
        raise ValueError("the error response is not from an Indelible gateway")
    match code:
        case "bad_request" | "too_long":
            return Invalid(code, message)
        case "unavailable" | "overloaded" | "timeout":
            return Unavailable(code, message)
        case "not_last":
            conflict = Conflict(code, message)
            conflict.last_slot = answer.get("last_slot")
            return conflict
        case "busy":
            return Busy(code, message)
        case "hold_over" | "not_held":
            return LockLost(code, message)
        # Older gateways advise a position at which a reader would skip kept events.
        case "gone":
            return Gap(code, "the retention policy removed changes before they could be read")
        case "other_log" | "beyond_end":
            return Gap(
                code,
                "the read position is from a different cluster or predates a restore from backup",
            )
    return Error(code, message)
