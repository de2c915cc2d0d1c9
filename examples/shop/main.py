#!/usr/bin/env python3
"""Runs one process of the shop: its web service, a worker that ships orders, or a buyer that reports low stock."""

import argparse
import json
import secrets
import time
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import cribwork

import shop

REPORT_SECONDS = 5


class Handler(BaseHTTPRequestHandler):
    """Takes its arguments from the query, and the session's token from the header Authorization."""

    def __init__(self, db: cribwork.Client, *arguments: Any) -> None:
        self.db = db
        super().__init__(*arguments)

    def route(self) -> tuple[HTTPStatus, object]:
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        token = self.headers.get("Authorization", "").removeprefix("Bearer ")
        match self.command, url.path:
            case "POST", "/login":
                return HTTPStatus.OK, {"token": self.db.run(shop.log_in, query["user"])}
            case "POST", "/stock":
                self.db.run(shop.restock, query["item"], int(query["amount"]))
                return HTTPStatus.OK, {}
            case "GET", "/stock":
                return HTTPStatus.OK, shop.catalogue(self.db)
            case "POST", "/orders":
                return HTTPStatus.CREATED, {"order": self.db.run(shop.order, token, query["item"]).number}
            case "GET", "/parcels":
                return HTTPStatus.OK, self.db.run(shop.parcels, token, int(query.get("after", 0)))
        return HTTPStatus.NOT_FOUND, {"error": "there is no such page"}

    def outcome(self) -> tuple[HTTPStatus, object]:
        try:
            return self.route()
        except (KeyError, ValueError, cribwork.InvalidRequest, cribwork.Overflow) as error:
            return HTTPStatus.BAD_REQUEST, {"error": f"an argument is missing or wrong: {error}"}
        except shop.NotLoggedIn:
            return HTTPStatus.UNAUTHORIZED, {"error": "log in first"}
        except cribwork.ConditionFailed as error:
            if cribwork.unpack(error.key)[0] == "rate":
                return HTTPStatus.TOO_MANY_REQUESTS, {"error": "too many orders; try again in a minute"}
            return HTTPStatus.CONFLICT, {"error": "sold out"}
        except cribwork.Error as error:
            return HTTPStatus.SERVICE_UNAVAILABLE, {"error": str(error)}

    def do_GET(self) -> None:
        status, result = self.outcome()
        body = json.dumps(result).encode() + b"\n"
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET


def serve(db: cribwork.Client, port: int) -> None:
    with ThreadingHTTPServer(("127.0.0.1", port), partial(Handler, db)) as server:
        print(f"serving on 127.0.0.1:{server.server_port}", flush=True)
        server.serve_forever()


def ship(db: cribwork.Client) -> None:
    while True:
        print("shipped order", db.run(shop.ship), flush=True)


def buy(db: cribwork.Client) -> None:
    me = secrets.token_hex(8)
    while True:
        print("low stock:", db.run(shop.low_stock, me, 2 * REPORT_SECONDS), flush=True)
        time.sleep(REPORT_SECONDS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("role", choices=["web", "worker", "buyer"])
    parser.add_argument("--endpoints", default="127.0.0.1:20160")
    parser.add_argument("--port", type=int, default=8000)
    options = parser.parse_args()
    with cribwork.Client(options.endpoints) as db, suppress(KeyboardInterrupt):
        match options.role:
            case "web":
                serve(db, options.port)
            case "worker":
                ship(db)
            case "buyer":
                buy(db)


if __name__ == "__main__":
    main()
