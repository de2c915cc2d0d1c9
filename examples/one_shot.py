#!/usr/bin/env python3
"""Moves an amount from one key to another, exactly once, with one call to any node.

Needs the Python client: `pip install ./clients/python`.
"""

import argparse
import sys
import uuid

import cribwork


def transfer(source: str, target: str, amount: int, receipt: str) -> cribwork.OneShot:
    """The receipt lets the client repeat the call at another node, and keeps it from being applied twice."""
    return cribwork.OneShot(receipt=receipt).expect_at_least(source, amount).add(source, -amount).add(target, amount)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("source")
    parser.add_argument("target")
    parser.add_argument("amount", type=int)
    parser.add_argument("--receipt", default=f"receipts/{uuid.uuid4()}", help="default: a new key")
    parser.add_argument("--endpoints", default="127.0.0.1:20160", help="gRPC addresses of the cluster")
    arguments = parser.parse_args()

    try:
        with cribwork.Client(arguments.endpoints) as db:
            applied = db.apply(transfer(arguments.source, arguments.target, arguments.amount, arguments.receipt))
    except cribwork.ConditionFailed:
        sys.exit(f"{arguments.source} has less than {arguments.amount}")
    except cribwork.Error as error:
        sys.exit(f"{error.code}: {error.message}")
    if applied.repeated:
        print(f"already applied at {applied.commit_ts}")
    for key, state in applied.keys.items():
        print(f"{key.decode()} = {int(state)}")


if __name__ == "__main__":
    main()
