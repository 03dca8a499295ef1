"""The driver protocol: one JSON request per line on stdin, one JSON response per line on stdout.
test/compat/interop/driver_test.go defines the requests; bytes are base64 or null."""

import base64
import json
import sys


class Cannot(Exception):
    """The client lacks the requested feature."""


def encode(b):
    return None if b is None else base64.b64encode(b).decode()


def decode(s):
    return None if s is None else base64.b64decode(s)


def headers(record):
    """A record's headers to send, as most clients take them."""
    return [(h["name"], decode(h["value"])) for h in record.get("headers") or []]


def plain(partition, offset, timestamp, key, value, headers):
    """A record that was read."""
    return {
        "partition": partition,
        "offset": offset,
        "timestamp": timestamp,
        "key": encode(key),
        "value": encode(value),
        "headers": [{"name": n, "value": encode(v)} for n, v in headers or []],
    }


def serve(produce, consume, group, admin, member, more=None):
    """Serves requests until EOF. member starts a group member with the methods records and leave. more holds
    client-specific ops."""
    members = {}

    def join(request):
        members[request["member"]] = member(request)
        return {}

    ops = {
        "produce": produce,
        "consume": consume,
        "group": group,
        "admin": lambda r: {"admin": admin(r)},
        "join": join,
        "records": lambda r: members[r["member"]].records(),
        "leave": lambda r: members.pop(r["member"]).leave(),
        **(more or {}),
    }
    for line in sys.stdin:
        request = json.loads(line)
        try:
            answer = ops[request["op"]](request)
        except Cannot as e:
            answer = {"error": str(e), "cannot": True}
        except Exception as e:
            answer = {"error": "%s: %s" % (type(e).__name__, e)}
        print(json.dumps(answer), flush=True)
