"""File operations through `juicefs webdav`, which is a complete JuiceFS client that needs no FUSE."""

import http.client
import xml.etree.ElementTree as ElementTree
from collections.abc import Mapping
from contextlib import closing

from harness.wait import PATIENCE


class WebDav:
    """Methods that return a bool tell whether JuiceFS reported success. The others raise an error on failure."""

    def __init__(self, address: str) -> None:
        self._address = address

    def mkdir(self, path: str) -> bool:
        return self._request("MKCOL", path)[0] == 201

    def write(self, path: str, content: bytes) -> bool:
        return self._request("PUT", path, content)[0] == 201

    def rename(self, source: str, target: str) -> bool:
        return self._request("MOVE", source, headers={"Destination": target, "Overwrite": "F"})[0] == 201

    def read(self, path: str) -> bytes:
        return self._expect(200, "GET", path)

    def names(self, directory: str) -> set[str]:
        answer = ElementTree.fromstring(self._expect(207, "PROPFIND", directory, headers={"Depth": "1"}))
        paths = {(href.text or "").rstrip("/") for href in answer.iter("{DAV:}href")}
        return {path.rpartition("/")[2] for path in paths - {directory.rstrip("/")}}

    def set_note(self, path: str, note: str) -> None:
        """Set a WebDAV property. JuiceFS stores it in an extended attribute, as base64 within JSON."""
        body = (
            f'<propertyupdate xmlns="DAV:"><set><prop><note xmlns="test:">{note}</note></prop></set></propertyupdate>'
        )
        self._expect(207, "PROPPATCH", path, body.encode())

    def _expect(
        self, wanted: int, method: str, path: str, body: bytes = b"", headers: Mapping[str, str] | None = None
    ) -> bytes:
        status, answer = self._request(method, path, body, headers)
        if status != wanted:
            raise OSError(f"{method} {path}: status {status}, {answer[:200]!r}")
        return answer

    def _request(
        self, method: str, path: str, body: bytes = b"", headers: Mapping[str, str] | None = None
    ) -> tuple[int, bytes]:
        with closing(http.client.HTTPConnection(self._address, timeout=PATIENCE)) as connection:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return response.status, response.read()
