"""Chooses the proxy for a gateway from the environment.

httpx would do this itself, but it fails on any variable that it cannot use, even if that variable
does not apply to the gateway.
"""

import ipaddress
import urllib.request
from contextlib import suppress

import httpx

from .errors import Invalid


def proxy_for(url: httpx.URL) -> httpx.Proxy | None:
    """Returns the proxy with its credentials, or None for a direct connection."""
    settings = urllib.request.getproxies()
    scheme = url.scheme if settings.get(url.scheme) else "all"
    text = settings.get(scheme)
    if not text or _is_loopback(url.host) or _is_exempt(url, settings.get("no", "")):
        return None

    # The errors of httpx could quote the password.
    with suppress(httpx.InvalidURL, ValueError):
        proxy = httpx.Proxy(text if "://" in text else f"http://{text}")
        # An unescaped `/` in the password would make the rest of it part of the visible URL.
        if proxy.url.host and "@" not in str(proxy.url):
            return proxy
    raise Invalid(
        "bad_request",
        f"{scheme}_proxy is not a valid http, https or socks5 URL; "
        f"correct it, or add {url.host} to no_proxy",
    )


def _is_loopback(host: str) -> bool:
    with suppress(ValueError):
        address = ipaddress.ip_address(host.removeprefix("::ffff:"))
        return address.is_loopback or address.is_unspecified
    return f".{host}".rstrip(".").endswith(".localhost")


def _is_exempt(url: httpx.URL, no_proxy: str) -> bool:
    # urllib compares only names, so it misses address ranges, and IPv6 addresses without brackets.
    for entry in no_proxy.split(","):
        with suppress(ValueError):
            if ipaddress.ip_address(url.host) in ipaddress.ip_network(entry.strip(), strict=False):
                return True
    return bool(urllib.request.proxy_bypass(url.netloc.decode()))
