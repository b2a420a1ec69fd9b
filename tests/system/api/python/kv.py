"""Checks the methods for keys, and the first result of `watch`."""

import doctest
import itertools
import json
from collections.abc import Callable

from indelible import Client, Conflict, Error, LockLost, Unavailable
from support import GATEWAY, Proxy, client, from_manual, history, proxied, raises, run, take


def conditions() -> None:
    """Fails if `put` ignores `if_last` or `fence`, or if `delete` misses a key with slashes."""
    slot = client.put("app/a", "1", if_last="none")
    with raises(Conflict):
        client.put("app/a", "2", if_last="none")
    with client.lock("door", ttl=60) as hold:
        client.put("app/a", "3", if_last=slot, fence=hold)
    with raises(LockLost):
        client.put("app/a", "4", fence=hold)
    assert client.get("app/a") == client.last("app/a").data == "3"
    client.delete("app/a")
    assert client.get("app/a") is None


def if_last_none() -> None:
    """Fails if `None` disables the condition, or if a write without `if_last` has a condition."""
    client.put("owner", "ann")
    for write in [
        lambda: client.put("owner", "bob", if_last=None),
        lambda: client.append("owner", "bob", keep=True, if_last=None),
        lambda: client.delete("owner", if_last=None),
    ]:
        with raises(ValueError) as caught:
            write()
        assert '"none" for a missing key' in str(caught.error)
    assert client.get("owner") == "ann"
    client.put("owner", "bob")
    assert client.get("owner") == "bob"


def keys_and_event_topics() -> None:
    """Fails if a key method reaches an event topic or refuses a register, or the reverse."""
    client.append("kinds/events", 1)
    client.append("kinds/register", 1, keep=True)
    client.put("kinds/key", "")
    for call, code in [
        (lambda: client.get("kinds/events"), "not_a_key"),
        (lambda: client.put("kinds/events", "2"), "not_a_key"),
        (lambda: client.delete("kinds/events"), "not_a_key"),
        (lambda: client.append("kinds/key", 2), "is_key"),
    ]:
        with raises(Error) as caught:
            call()
        assert (caught.error.code, caught.error.may_have_applied) == (code, False)
    assert client.get_prefix("kinds/") == {"kinds/key": "", "kinds/register": "1"}
    assert first_watch_result(client, "kinds/")["kinds/events"] == 1
    assert history("kinds/events") == [1]

    client.append("kinds/key", 2, keep=True)
    assert client.get("kinds/key") == "2"
    client.delete("kinds/key")
    client.delete("kinds/register")
    client.delete_topic("kinds/events")
    assert first_watch_result(client, "kinds/") == {}


def value_types() -> None:
    """Fails if `put` changes the type of a key unasked, ignores `type`, or stores invalid JSON."""
    for value, value_type, data in [
        ("[1]", None, "[1]"),
        ("[2]", "json", [2]),
        ("[3]", None, [3]),
        ("[4]", "text", "[4]"),
        ("[5]", "json", [5]),
        ("", None, ""),
        ("[6]", "json", [6]),
    ]:
        client.put("typed", value, type=value_type)
        assert (client.get("typed"), client.last("typed").data) == (value, data)
    for value, value_type in ("[7", None), ("[7", "json"), ("", "json"), ("7", "xml"), ("7", str):
        with raises(ValueError):
            client.put("typed", value, type=value_type)
    assert client.last("typed").data == [6]


def first_watch_result(reader: Client, prefix: str) -> dict[str, str]:
    return take(reader.watch(f"{prefix}*"), 1)[0]


Read = Callable[[Client, str], dict[str, str]]
READS: list[Read] = [Client.get_prefix, first_watch_result]


def fill_pages(prefix: str) -> list[str]:
    """Puts enough data between the keys `a` and `z` to separate their pages."""
    keys = [f"{prefix}m{number}" for number in range(5)]
    for key in keys:
        client.put(key, "x" * 150_000)
    return keys


def reads_return_one_state() -> None:
    """Fails if a read mixes pages from different times, or never ends under constant writes."""
    filling = fill_pages("one/")
    rounds = itertools.count(1)

    def write_round(_: str = "") -> bool:
        number = next(rounds)
        client.put("one/a", str(number))
        client.put("one/z", str(number))
        client.put(f"one/b{number}", "")
        client.delete(f"one/b{number - 1}")
        return True

    write_round()
    for read in READS:
        # A round of writes follows each page, so every state that a page can see is complete.
        with proxied(write_round) as reader:
            values = read(reader, "one/")
        number = values["one/a"]
        assert values["one/z"] == number
        assert list(values) == ["one/a", f"one/b{number}", *filling, "one/z"]
    for key in filling:
        client.delete(key)


def reads_restart_after_a_gap() -> None:
    """Fails if a gap between two pages ends a read, or leaves values from before the gap."""
    filling = fill_pages("gap/")

    def refuse_once(_method: str, path: str) -> tuple[int, str] | None:
        if "cursor=" not in path or client.get("gap/a") is None:
            return None
        client.delete("gap/a")
        return 410, '{"error": "gone", "message": "truncated"}'

    for read in READS:
        client.put("gap/a", "1")
        with proxied() as reader:
            Proxy.refusal = refuse_once
            assert list(read(reader, "gap/")) == filling
    for key in filling:
        client.delete(key)


def endless_reads_time_out() -> None:
    """Fails if the timeout of a read starts again with each page."""
    page = {"keys": [], "events": [], "deleted": [], "cursor": "1-2-abcdef", "next": 1, "log": "a"}
    with proxied() as reader:
        Proxy.refusal = lambda *_: (200, json.dumps(page))
        with raises(Unavailable):
            reader.get_prefix("a", timeout=0.3)
        with raises(Unavailable):
            next(reader.watch("a*", timeout=0.3))


def lost_response() -> None:
    """Fails if a retried `put` is applied twice."""
    responses = iter([False])
    with proxied(lambda _: next(responses, True)) as lossy:
        # A second copy would conflict with the first.
        slot = lossy.put("once", "1", if_last="none")
    assert client.last("once").slot == slot


def invalid_arguments() -> None:
    """Fails if httpx rewrites an invalid key to a valid one, or if a value is converted."""
    for key in "", "a/../b", "./a", "a/", "a?b", "a#b", "a*", "a,b", "a\n", None:
        with raises(ValueError):
            client.put(key, "1")
        with raises(ValueError):
            client.get(key)
    with raises(ValueError) as caught:
        client.get("/app/host")
    assert "leading slash" in str(caught.error)
    for prefix in "a*", "a,b", "a\n", None:
        with raises(ValueError):
            client.get_prefix(prefix)
    for value in 7, None, b"bytes", "\udce9", "x" * (190 * 1024 + 1):
        with raises(ValueError):
            client.put("a", value)


def foreign_responses() -> None:
    """Fails if an older gateway, a proxy or an outage looks like a missing key or a value."""
    with proxied() as behind_proxy:
        for status, body, code in [
            (404, '{"error":"not_found","message":"no such route"}', "not_found"),
            (404, "Not Found", "no_gateway"),
            (200, "Please log in", "no_gateway"),
        ]:
            Proxy.refusal = lambda *_, response=(status, body): response
            for read in behind_proxy.get, behind_proxy.get_prefix:
                with raises(Error) as caught:
                    read("a")
                assert caught.error.code == code
        Proxy.refusal = lambda *_: (503, "")
        with raises(Unavailable):
            behind_proxy.get("a", timeout=0.2)


def full_store() -> None:
    """Fails if a write to a full store is retried, or is wrong about `may_have_applied`."""
    value = "x" * (190 * 1024)
    for number in range(21):
        client.put(f"full/{number}", value)
    # Each forwarded request takes one item, which tells whether its response is delivered.
    deliveries = [True, True, False, True]
    with proxied(lambda _: deliveries.pop(0)) as writer:
        for write, may_have_applied in [
            (lambda: writer.put("more", value), False),
            (lambda: writer.append("more", value[2:], keep=True), False),
            # A delayed copy of the first attempt could still find free space.
            (lambda: writer.put("more", value), True),
        ]:
            with raises(Error) as caught:
                write()
            assert (caught.error.code, caught.error.may_have_applied) == ("limit", may_have_applied)
        assert not deliveries
    for key in client.get_prefix("full/"):
        client.delete(key)
    client.put("more", value)


def first_example() -> None:
    """An example in the manual whose calls fail, or return different values than it shows."""
    url = GATEWAY.replace("//", "//app:secret-0123456789abcdef@")
    session = from_manual(">>> ", "pycon").replace("http://127.0.0.1:7081", url)
    example = doctest.DocTestParser().get_doctest(session, {}, "python.md", None, None)
    assert not doctest.DocTestRunner(verbose=False).run(example).failed


run(conditions, if_last_none, keys_and_event_topics, value_types)
run(reads_return_one_state, reads_restart_after_a_gap, endless_reads_time_out)
run(lost_response, invalid_arguments, foreign_responses, full_store, first_example)
