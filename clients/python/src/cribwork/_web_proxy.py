"""Which web proxy of the environment gRPC may use for an endpoint."""

import ipaddress
import os
from contextlib import suppress

# In the order in which gRPC reads them.
_PROXY_VARIABLES = ("grpc_proxy", "https_proxy", "http_proxy")
_EXCEPTION_VARIABLES = ("no_grpc_proxy", "no_proxy")


def describe(address: str) -> str | None:
    """Return the proxy for HOST:PORT and the variable that names it, or None if the connection must be direct."""
    host = address.rpartition(":")[0].strip("[]").lower()
    variable = _first_set(_PROXY_VARIABLES)
    if variable is None or not os.environ[variable] or _is_local(host) or _is_exception(host):
        return None
    # The part before an @ is a password.
    location = os.environ[variable].rpartition("@")[2].removeprefix("http://").rstrip("/")
    return f"{location}, which {variable} names"


def _first_set(variables: tuple[str, ...]) -> str | None:
    return next((name for name in variables if name in os.environ), None)


def _is_local(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host.removeprefix("::ffff:"))
    except ValueError:
        return f".{host}".rstrip(".").endswith(".localhost")
    return address.is_loopback or address.is_unspecified


def _is_exception(host: str) -> bool:
    variable = _first_set(_EXCEPTION_VARIABLES)
    entries = [] if variable is None else os.environ[variable].lower().replace(",", " ").split()
    for entry in entries:
        if entry == "*" or host.endswith(entry):
            return True
        with suppress(ValueError):
            if ipaddress.ip_address(host) in ipaddress.ip_network(entry, strict=False):
                return True
    return False
