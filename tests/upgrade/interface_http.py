"""The routes of the console, of its JSON API and of an etcd port."""

from collections.abc import Iterator
from typing import Any

from console.web import Reply, Web
from harness.wait import wait_for
from interface_cluster import fields

PAGES = ("/ui", "/ui/", "/ready?caught-up")
QUERIES = {"/api/v1/explain": "?store=1", "/api/v1/keys": "?space=raw", "/api/v1/keys/value": "?space=raw&key=a"}
ETCD_PAGES = ("/version", "/health", "/livez", "/readyz")
# The gateway does not list its routes.
ETCD_ROUTES = {
    "": "watch",
    "auth/": "enable disable status authenticate",
    "auth/role/": "add get list delete grant revoke",
    "auth/user/": "add get list delete changepw grant revoke",
    "cluster/member/": "add remove update list promote",
    "election/": "campaign proclaim leader observe resign",
    "kv/": "range put deleterange txn compaction",
    "kv/lease/": "revoke timetolive leases",
    "lease/": "grant revoke keepalive timetolive leases",
    "lock/": "lock unlock",
    "maintenance/": "alarm status defragment hash hashkv snapshot transfer-leadership downgrade",
}


def console(web: Web, range_id: int, start_ts: int) -> Iterator[str]:
    """Call each route. The fields come from the node's OpenAPI document, because many appear only after a fault."""
    yield from (f"route GET {page} {_outcome(_get(web, page))}" for page in PAGES)
    document = web.json("/api/v1/openapi.json")
    for route, methods in document["paths"].items():
        path = route.format(id=range_id, ts=start_ts)
        for method, operation in methods.items():
            name = f"{method.upper()} {route}"
            yield from _operation(document, f"api {name}", operation)
            if route.startswith("/api/v1/demo"):
                continue
            if method == "get":
                yield f"route {name} {_outcome(_get(web, path + QUERIES.get(route, '')))}"
            elif _is_served(web, path):
                yield f"route {name}"


def gateway(web: Web) -> Iterator[str]:
    for page in ETCD_PAGES:
        reply = _get(web, page)
        yield f"route etcd GET {page} {_outcome(reply)}"
        if reply.headers.get_content_type() == "application/json":
            yield from fields(f"json etcd GET {page} $", reply.json())
    routes = [group + name for group, names in ETCD_ROUTES.items() for name in names.split()]
    paths = [f"/{version}/{route}" for version in ("v3", "v3beta") for route in routes]
    yield from (f"route etcd POST {path}" for path in paths if _is_served(web, path))
    # All routes map their messages to JSON in the same way.
    everything = {"key": "AA==", "range_end": "AA=="}
    yield from fields("json etcd POST /v3/kv/range $", web.post("/v3/kv/range", everything).json())
    yield from fields("json etcd failure $", web.post("/v3/kv/range", {}).json())


def _get(web: Web, path: str) -> Reply:
    """Fetch a route, again while a busy node has nothing to show."""
    replies = []

    def answered() -> bool:
        replies.append(web.get(path))
        return replies[-1].status != 503

    wait_for(path, answered, interval=0.2)
    return replies[-1]


def _outcome(reply: Reply) -> str:
    return f"{reply.status} {reply.headers.get('content-type', '').partition(';')[0]}".strip()


def _is_served(web: Web, path: str) -> bool:
    """Post a body that no route accepts, so that it has no effect. A stream reports the error after status 200."""
    return web.post(path, "invalid").status in (200, 400)


def _resolve(document: Any, node: Any) -> Any:
    if "$ref" not in node:
        return node
    kind, name = node["$ref"].split("/")[-2:]
    return _resolve(document, document["components"][kind][name])


def _operation(document: Any, prefix: str, operation: Any) -> Iterator[str]:
    for parameter in (_resolve(document, it) for it in operation.get("parameters", ())):
        yield from _schema(document, f"{prefix} {parameter['in']} {parameter['name']}", parameter["schema"])
    for name, body in {"request": operation.get("requestBody", {}), **operation["responses"]}.items():
        for content in _resolve(document, body).get("content", {}).values():
            yield from _schema(
                document, "api failure $" if name == "default" else f"{prefix} {name} $", content["schema"]
            )


def _schema(document: Any, prefix: str, node: Any, outer: tuple[int, ...] = ()) -> Iterator[str]:
    """As `fields`, for a JSON schema. A schema that contains itself is listed once."""
    schema = _resolve(document, node)
    if id(schema) in outer:
        return
    kinds = schema.get("type", [])
    yield prefix
    yield from (f"{prefix}: {kind}" for kind in ([kinds] if isinstance(kinds, str) else kinds) if kind != "null")
    yield from (f"{prefix} choice {choice}" for choice in schema.get("enum", ()) if choice is not None)
    parts = [(f".{key}", inner) for key, inner in schema.get("properties", {}).items()]
    parts += [("", inner) for key in ("oneOf", "anyOf", "allOf") for inner in schema.get(key, ())]
    for suffix, inner in [*parts, ("[]", schema.get("items")), (".*", schema.get("additionalProperties"))]:
        if isinstance(inner, dict):
            yield from _schema(document, prefix + suffix, inner, (*outer, id(schema)))
