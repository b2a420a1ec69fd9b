"""A client for the HTTP API of Indelible. The manual is docs/python.md.

Read the modules in this order: `gateways` retries and fails over, `writes` makes retries safe,
`reads` keeps positions, `locks` keeps leases, and `workers` and `client` build on them.
"""

from .client import Client
from .errors import Busy, Closed, Conflict, Error, Gap, LockLost, Unavailable
from .locks import Hold, Holder
from .reads import END, OLDEST, Deletion, Event, Hiding, Line

__all__ = ["END", "OLDEST", "Client", "Deletion", "Event", "Hiding", "Hold", "Holder", "Line"]
__all__ += ["Busy", "Closed", "Conflict", "Error", "Gap", "LockLost", "Unavailable"]
