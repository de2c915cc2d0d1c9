"""A client of the JSON API that checks every response against openapi.json."""

import json
import re
from collections.abc import Callable
from typing import Any

from jsonschema import Draft202012Validator

from console.web import Reply, Web
from harness.markdown import REPOSITORY
from harness.wait import wait_for

DOCUMENT = (REPOSITORY / "crates/console/openapi.json").read_text()
# The document allows new fields. The tests do not, so that each field is described.
STRICT = json.loads(DOCUMENT, object_hook=lambda it: it | {"additionalProperties": False} if "properties" in it else it)


def checked(method: str, path: str, reply: Reply) -> Reply:
    (route,) = (it for it in STRICT["paths"] if re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", it), path.split("?")[0]))
    responses = STRICT["paths"][route][method]["responses"]
    response = responses.get(str(reply.status), STRICT["components"]["responses"]["Error"])
    schema = response["content"]["application/json"]["schema"]
    Draft202012Validator(schema | {"components": STRICT["components"]}).validate(reply.json())
    return reply


class Api:
    """Paths are relative to /api/v1/."""

    def __init__(self, web: Web) -> None:
        self._web = web

    def get(self, path: str) -> Reply:
        return checked("get", f"/api/v1/{path}", self._web.get(f"/api/v1/{path}"))

    def post(self, path: str, body: object) -> Reply:
        return checked("post", f"/api/v1/{path}", self._web.post(f"/api/v1/{path}", body))

    def until(self, path: str, condition: Callable[[Any], object] = bool, status: int = 200) -> Any:
        """Poll until a response meets the condition. On a busy machine, any node may miss a poll."""
        body: Any = None

        def is_met() -> object:
            nonlocal body
            reply = self.get(path)
            assert reply.status in (status, 503), reply
            body = reply.json()
            return reply.status == status and condition(body)

        try:
            wait_for(path, is_met, interval=0.2)
        except TimeoutError as error:
            error.add_note(f"the last response: {body}")
            raise
        return body

    def complete(self, path: str) -> Any:
        """Return a response that lacks no node's data."""
        return self.until(path, lambda it: not any(it["meta"][key] for key in ("stale", "missing", "placement_error")))
