"""Tests of what is specific to Python. The conformance suite covers the protocol."""

import asyncio
import inspect
import itertools
import json
import os
import pickle
import threading
import time
import unittest
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from types import SimpleNamespace
from unittest import mock

import starling

VERSION = {"x-starling-cluster": "east", "x-starling-context": "c", "etag": '"1"', "starling-fence": "1"}


class Response:
    def __init__(self, status, headers=None, *, chunks=(), document=None):
        self.status, self.headers, self.is_closed = status, headers or {}, False
        self.chunks = iter([json.dumps(document).encode()] if document else chunks)


class FakeConnection:
    """Passes its requests to `respond`, which a test sets."""

    aborted = reusable = False
    may_have_sent = True

    def __init__(self, *_):
        self.response = Response(0)

    def set_watchdog(self, _):
        pass

    async def connect(self, _):
        pass

    async def send(self, method, target, headers, body, *_):
        self.response = type(self).respond(SimpleNamespace(method=method, path=target, headers=headers, content=body))

    async def read_head(self, _):
        return self.response.status, self.response.headers

    async def read(self, _):
        return next(self.response.chunks, b"")

    def close(self):
        self.response.is_closed = True

    abort = close


class ClientTest(unittest.TestCase):
    def serve(self, respond):
        patch = mock.patch("starling._io.Connection", type("Fake", (FakeConnection,), {"respond": respond}))
        patch.start()
        self.addCleanup(patch.stop)

    def bucket(self, respond, resolve=None, **options):
        """Return a bucket whose requests go to `respond`, and are recorded in `self.requests`."""
        self.requests = []

        def record(request):
            if request.path == "/healthz":
                return Response(200)
            self.requests.append(request)
            return respond(request)

        self.serve(record)
        return starling.Client("node", discovery=False, **options).bucket("b", resolve=resolve)

    def test_both_buckets_have_the_same_methods(self):
        def methods(kind):
            return {name: inspect.signature(f).parameters for name, f in vars(kind).items() if name[0] != "_"}

        self.assertEqual(methods(starling.Bucket), methods(starling.AsyncBucket))

    def test_values_are_encoded_by_type(self):
        bucket = self.bucket(lambda _: Response(204, headers=VERSION))
        for value in (None, {1}, float("nan")):
            self.assertRaises((TypeError, ValueError), bucket.put, "k", value)
        for value in (b"\xff", "1", {"a": [1]}):
            bucket.put("k", value)
        self.assertEqual(
            [(r.content, r.headers["content-type"]) for r in self.requests],
            [
                (b"\xff", "application/octet-stream"),
                (b"1", "text/plain; charset=utf-8"),
                (b'{"a":[1]}', "application/json"),
            ],
        )

    def test_declare_takes_durations_as_a_put_does(self):
        bucket = self.bucket(lambda _: Response(200, document={"declared": True, "properties": {}}))
        bucket.declare(ttl=3600, changes=timedelta(minutes=1))
        bucket.declare(ttl="30d", changes=None)
        self.assertEqual(
            [json.loads(r.content) for r in self.requests],
            [{"ttl": "3600000ms", "changes": "60000ms"}, {"ttl": "30d", "changes": None}],
        )

    def test_a_query_sends_its_values_exactly(self):
        bucket = self.bucket(lambda _: Response(200, document={"keys": [], "complete": True}))
        where = [("a/b", "=", True), (["a", "b"], "!=", starling.NULL), ("/a/b", "<", 0.1)]
        precise = Decimal("0.10000000000000000001")
        list(bucket.query("i", equal=[starling.any_of({2**64})], gt=0, lt=precise, where=where))
        self.assertEqual(
            self.requests[0].content.decode(),
            '{"equal":[[18446744073709551616]],"gt":0,"lt":0.10000000000000000001,'
            '"where":[["/a~1b","=",true],["/a/b","!=",null],["/a/b","<",0.1]],"limit":100}',
        )

    def test_a_type_has_one_encoding(self):
        page = {"keys": [], "complete": True}
        bucket = self.bucket(lambda _: Response(200, headers=VERSION, document=page))
        at = datetime(2026, 3, 1, 12, 0, 0, 999, timezone(timedelta(hours=2)))
        long = "12.345678901234567891"
        stored = starling.Value("k", long.encode(), "")
        for value, text in [
            (at, '"2026-03-01T10:00:00.000Z"'),
            (Decimal("1.10"), "1.10"),
            (stored.json(), long),
            (stored.json(parse_float=Decimal), long),
        ]:
            for call, form in [
                (lambda v: bucket.put("k", {1: [{"a": v}], "b": None}), '{"1":[{"a":%s}],"b":null}'),
                (lambda v: bucket.patch("k", starling.require("a", v)), '[{"op":"test","path":"/a","value":%s}]'),
                (lambda v: list(bucket.query("i", gt=v)), '{"equal":[],"gt":%s,"limit":100}'),
            ]:
                call(value)
                self.assertEqual(self.requests[-1].content.decode(), form % text)

        self.assertEqual(stored.json() + 1, float(long) + 1)
        self.assertIs(type(starling.Value("k", b"19.90", "").json()), float)

        cycle = []
        cycle.append(cycle)
        for value, message in [(at.replace(tzinfo=None), "time zone"), (Decimal("NaN"), "finite"), (cycle, "itself")]:
            self.assertRaisesRegex(ValueError, message, bucket.put, "k", [value])

    def test_waiting_for_an_index_reports_its_progress(self):
        nodes = [{"node": "n2", "state": "paused", "reason": "the disk is full"}]
        index = {"name": "i", "fields": ["/a"], "ready": False, "progress": 0.25, "nodes": nodes}
        bucket = self.bucket(lambda _: Response(200, document={"indexes": [index]}))
        message = "25% built; n2 is paused, because the disk is full"
        self.assertRaisesRegex(starling.UnavailableError, message, bucket.wait_for_index, "i", timeout=0)

    def test_an_argument_of_the_wrong_type_is_named(self):
        self.assertRaisesRegex(TypeError, "hedging is 'false'", starling.Client, "node", hedging="false")
        with self.assertRaisesRegex(TypeError, "wait is None"), self.bucket(None).lock("k", wait=None):
            pass

    def test_a_mistake_in_a_call_is_an_error_and_nothing_is_sent(self):
        bucket, increment = self.bucket(lambda _: Response(204, headers=VERSION)), starling.increment
        for call, message in [
            (lambda: bucket.patch("k", {"title": "New", "likes": increment("likes")}), "a list of edits"),
            (lambda: bucket.patch("k", starling.set_field("likes", increment("likes"))), "a list of edits"),
            (lambda: bucket.patch("k", [{"op": "remove", "path": "/likes"}]), "other than an edit"),
            (lambda: bucket.patch("k", ""), "of type str"),
            (lambda: bucket.patch("k", increment("/likes")), r"as in \['likes'\]"),
            (lambda: bucket.put("k", "v", if_match=None), "if_match is None"),
            (lambda: bucket.patch("k", {}, if_match=None), "if_match is None"),
            (lambda: bucket.batch([starling.Add("k", if_match=None)]), "if_match is None"),
            (lambda: bucket.delete("k", context=None), "NO_CONTEXT"),
            (lambda: bucket.delete("k", context=""), "context is empty"),
            (lambda: bucket.get(None), "must be a string"),
            (lambda: bucket.put("k", "v", if_match=1), "must be a string"),
            (lambda: bucket.add("k", -1, min=None), "min is None"),
            (lambda: bucket.batch([starling.Add("k", -1, min=None)]), "min is None"),
            (lambda: bucket.put("k", "v", context=None), "NO_CONTEXT"),
            (lambda: bucket.batch([starling.Put("k", "v", context=None)]), "NO_CONTEXT"),
            (lambda: bucket.batch([{"op": "get", "key": "k"}]), "must be a Get"),
            (lambda: bucket.delete_prefix("k", before=None), "before is None"),
            (lambda: bucket.count("i", equal=[None]), "starling.NULL"),
            (lambda: bucket.count("i", equal="ada"), "must be a list"),
            (lambda: bucket.count("i", equal=[starling.any_of("ada")]), "must be a list"),
            (lambda: bucket.count("i", equal=[b"ada"]), "has type bytes"),
            (lambda: bucket.count("i", gt=date.today()), "gt has type date"),
            (lambda: bucket.count("i", lt=float("nan")), "finite"),
            (lambda: bucket.count("i", lt=Decimal("Infinity")), "finite"),
            (lambda: bucket.query("i", fields="title"), "must be a list"),
            (lambda: bucket.keys(where=("tag", "=", "new")), "must be a list such as"),
        ]:
            self.assertRaisesRegex((TypeError, ValueError), message, call)
        self.assertEqual(self.requests, [])

    def test_none_is_accepted_where_omitting_the_option_is_safe(self):
        bucket = self.bucket(lambda _: Response(204, headers=VERSION))
        bucket.put("k", "v", context=None, if_absent=True)
        self.assertEqual(self.requests[0].headers["if-none-match"], "*")
        self.assertNotIn("x-starling-context", self.requests[0].headers)

    # See elastic/elasticsearch-py#250 for the same fault in another client.
    def test_a_member_behind_another_forward_proxy_is_not_used(self):
        with mock.patch.dict(os.environ, {"HTTP_PROXY": "proxy:3128", "NO_PROXY": "cluster,inside"}, clear=True):
            cluster = starling.Client("cluster")._cluster
            cluster.set_members({"http://outside:1": "", "http://inside:1": ""}, "")
        self.assertEqual([member.url for member in cluster.members], ["http://inside:1"])

    def test_a_401_is_retried_once_with_a_new_token(self):
        tokens = map(str, itertools.count())
        bucket = self.bucket(lambda _: Response(401), token=lambda: next(tokens), timeout=1)
        self.assertRaises(starling.AccessError, bucket.get, "k")
        self.assertEqual(len({r.headers["authorization"] for r in self.requests}), 2)

    def test_a_failing_token_function_does_not_hide_an_earlier_attempt(self):
        bucket = self.bucket(lambda _: Response(502), token=mock.Mock(side_effect=["t", "t", ValueError()]))
        with self.assertRaises(starling.AccessError) as raised:
            bucket.add("k")
        self.assertTrue(raised.exception.maybe_applied)

    def test_a_rejected_retry_says_that_an_earlier_attempt_may_have_been_applied(self):
        error = starling.QuotaExceededError("Nothing was written.", maybe_applied=True)
        self.assertEqual(str(error), "Nothing was written. (but an earlier attempt may have been applied)")

    def test_an_increment_is_not_retried_after_the_machine_slept(self):
        bucket = self.bucket(lambda _: Response(502), timeout=1)
        with mock.patch("starling._clock.time.time", lambda: 3600 * len(self.requests)):
            self.assertRaises(starling.UnavailableError, bucket.add, "k")
        self.assertEqual(len(self.requests), 1)

    def test_errors_survive_pickling(self):
        with self.assertRaises(starling.BatchError) as raised:
            self.bucket(lambda _: Response(200, chunks=[b"<html>"])).batch([starling.Add("k")])
        error = pickle.loads(pickle.dumps(raised.exception))
        self.assertTrue(error.maybe_applied and error.results[0].maybe_applied)

    def test_an_iterator_outlives_the_event_loop_in_which_it_started(self):
        page = {"keys": [{"key": "a"}, {"key": "b"}], "complete": True}
        keys = self.bucket(lambda _: Response(200, document=page)).keys()

        async def first():
            return next(keys)

        self.assertEqual([asyncio.run(first()), *keys], ["a", "b"])

    def test_leaving_a_feed_closes_its_connection(self):
        lines = itertools.repeat(b'{"type":"snapshot_start"}\n')
        response = Response(200, headers={"content-type": "application/x-ndjson"}, chunks=lines)
        for _ in self.bucket(lambda _: response).changes():
            break
        self.assertTrue(response.is_closed)

    def test_a_watch_does_not_spin_on_an_unchanged_etag(self):
        watch = self.bucket(lambda _: Response(200, headers=VERSION)).watch("k")
        next(watch)
        self.assertRaises(starling.StarlingError, next, watch)

    def test_a_lock_is_released_after_an_exception_and_lost_after_a_pause(self):
        bucket = self.bucket(lambda r: Response(404 if r.method == "GET" else 204, headers=VERSION))
        with self.assertRaises(KeyError), bucket.lock("k"):
            raise KeyError
        self.assertEqual(self.requests[-1].method, "DELETE")
        with self.assertRaises(starling.LeaseLostError), bucket.lock("k", ttl=20) as lease:
            with mock.patch("starling._clock.time.monotonic", return_value=time.monotonic() + 15):
                self.assertFalse(lease.held)

    def test_a_lock_is_lost_after_the_machine_slept(self):
        bucket = self.bucket(lambda r: Response(404 if r.method == "GET" else 204, headers=VERSION))
        with self.assertRaises(starling.LeaseLostError), bucket.lock("k") as lease:
            with mock.patch("starling._clock.time.time", return_value=time.time() + 3600):
                self.assertFalse(lease.held)

    def test_a_wait_ends_after_the_machine_slept(self):
        bucket = self.bucket(lambda r: Response(404 if r.method == "GET" else 204, headers=VERSION))
        waits, real_wait, real_time = [], threading.Event.wait, time.time

        def wait(event, seconds):  # The machine sleeps during the first wait.
            waits.append(seconds)
            return real_wait(event, 0)

        with self.assertRaises(starling.LeaseLostError), bucket.lock("k", ttl=600) as lease:
            with mock.patch("starling._clock.time.time", lambda: real_time() + 3600 * len(waits)):
                with mock.patch.object(threading.Event, "wait", wait):
                    self.assertTrue(lease.wait_lost())
        self.assertLessEqual(max(waits), 0.1)

    def test_a_failing_resolver_does_not_hide_the_writes_of_a_batch(self):
        sibling = {"value": "not JSON", "encoding": "utf-8", "content_type": "", "modified": "", "dot": ""}
        results = [{"status": 300, "context": "c", "siblings": [sibling] * 2}, {"status": 204, "context": "c"}]
        bucket = self.bucket(lambda _: Response(200, document={"results": results}), lambda s: s[0].json())
        with self.assertRaises(starling.BatchError) as raised:
            bucket.batch([starling.Get("a"), starling.Put("b", "1")])
        self.assertTrue(raised.exception.maybe_applied)
        self.assertIsInstance(raised.exception.results[0].__cause__, ValueError)

    def test_a_minimal_batch_returns_no_maps(self):
        results = [{"status": 204}, {"status": 204, "context": "c"}]
        bucket = self.bucket(lambda _: Response(200, document={"results": results}))
        ops = [starling.Patch("a", {"n": 1}), starling.Put("b", "1")]

        patched, written = bucket.batch(ops, minimal=True)
        self.assertIsNone(patched)
        self.assertEqual(written.context, "c")

        bucket.batch(ops)
        self.assertEqual([r.headers.get("prefer") for r in self.requests], ["return=minimal", None])

    def test_canceling_a_task_releases_its_lock(self):
        methods = []

        def respond(request):
            methods.append(request.method)
            return Response(404 if request.method == "GET" else 204, headers=VERSION)

        async def hold():
            async with starling.AsyncClient("node", discovery=False) as db, db.bucket("b").lock("k") as lease:
                asyncio.current_task().cancel()
                await lease.wait_lost()

        self.serve(respond)
        self.assertRaises(asyncio.CancelledError, asyncio.run, hold())
        self.assertEqual(methods, ["GET", "GET", "PUT", "DELETE"])  # Only the first write requests /healthz.


if __name__ == "__main__":
    unittest.main()
