"""The files of a TLS connection."""

from dataclasses import dataclass
from os import PathLike
from pathlib import Path
from typing import Self


@dataclass(frozen=True)
class Tls:
    """The PEM files with which a client connects.

    The client reads them again for each new connection, so a renewal needs no restart. A relative path refers to the
    directory in which the program was when it made this object.
    """

    ca: str | PathLike[str]
    """The certificates of the authorities that verify the nodes."""
    cert: str | PathLike[str] | None = None
    """The user's certificate, whose common name is the user. Without `cert` and `key`, the user is `anonymous`."""
    key: str | PathLike[str] | None = None
    """The private key of `cert`."""
    server_name: str | None = None
    """The name that the nodes' certificates must have, if that is not the endpoint's host."""

    def __post_init__(self) -> None:
        if (self.cert is None) != (self.key is None):
            raise ValueError("give both cert and key, or neither")
        # Symbolic links stay unresolved, because a renewal may replace them.
        paths = [None if path is None else Path(path).absolute() for path in (self.ca, self.key, self.cert)]
        object.__setattr__(self, "_paths", paths)
        self.read()

    @classmethod
    def from_directory(cls, directory: str | PathLike[str], user: str, *, server_name: str | None = None) -> Self:
        """Use `ca.crt`, `user.USER.crt` and `user.USER.key` in a directory, as `cribwork --certs-dir --user` does.

        The user `anonymous` needs only `ca.crt`.
        """
        cert, key = (None if user == "anonymous" else Path(directory, f"user.{user}.{it}") for it in ("crt", "key"))
        return cls(Path(directory, "ca.crt"), cert, key, server_name)

    def read(self) -> list[bytes | None]:
        """Return the contents of `ca`, `key` and `cert`."""
        return [None if path is None else _read_pem(path) for path in vars(self)["_paths"]]


def _read_pem(path: Path) -> bytes:
    if b"-----BEGIN " not in (content := path.read_bytes()):
        raise ValueError(f"{path} is not a PEM file")
    return content
