"""Reads the values of many names as they were at one moment, however many pages they take.

The gateway does the catching up: later pages repeat the names that have changed meanwhile.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from .errors import Gap
from .gateways import Params


@dataclass(frozen=True)
class StatePage:
    """Values that replace those of earlier pages."""

    values: dict[str, str]
    #: The names of earlier pages that no longer exist.
    deleted: list[str]
    #: The parameter that requests the next page, or None on the last page.
    cursor: str | None
    #: On the last page of topics, the position from which a stream has all later changes.
    position: str = ""


def read_state(get_page: Callable[[Params], StatePage]) -> StatePage:
    """Returns the last page, with all values in the order of their names."""
    values: dict[str, str] = {}
    params: Params = {}
    while True:
        try:
            page = get_page(params)
        except Gap:
            if not params:
                raise
            # After a truncation or a restore, nothing tells which of the values are still current.
            values, params = {}, {}
            continue
        values |= page.values
        for name in page.deleted:
            values.pop(name, None)
        if page.cursor is None:
            return replace(page, values=dict(sorted(values.items())))
        params = {"cursor": page.cursor}
