"""A client for the HTTP API of Indelible. The manual is docs/python.md.

Read the modules in this order: `gateways` retries and fails over, `writes` makes retries safe,
`reads` keeps positions, `locks` keeps leases, and `client` builds watchers and workers on them.
"""

from .client import Client
from .errors import Busy, Conflict, Error, Gap, LockLost, Unavailable
from .locks import Hold
from .reads import END, OLDEST, Deletion, Event, Hiding, Line

__all__ = [
    "END",
    "OLDEST",
    "Busy",
    "Client",
    "Conflict",
    "Deletion",
    "Error",
    "Event",
    "Gap",
    "Hiding",
    "Hold",
    "Line",
    "LockLost",
    "Unavailable",
]
