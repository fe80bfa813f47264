"""The worker's smaller parts, each by itself."""

import random

from dtask.worker.output import LIVE_BYTES_MAX, TAIL_BYTES_MAX, Output
from dtask.worker.route import Route
from dtask.worker.tokens import SeenTokens


def test_seen_tokens_agree_with_a_plain_set() -> None:
    chance = random.Random(7)
    for _ in range(200):
        seen, plain = SeenTokens(64), set()
        for _ in range(chance.randrange(80)):
            token = chance.randrange(1, 60)
            seen.add(token)
            plain.add(token)
        assert [token for token in range(62) if token in seen] == sorted({0} | plain)


def test_full_memory_takes_old_tokens_for_seen() -> None:
    seen = SeenTokens(2)
    for token in (10, 20, 30):
        seen.add(token)
    assert 3 in seen and 11 not in seen and 20 in seen and 30 in seen


def test_tail_says_how_much_is_not_there() -> None:
    output = Output()
    for _ in range(300):
        output.write_bytes(b"x" * 999 + b"\n")
    tail = output.tail()
    notice, _, rest = tail.partition(b"\n")
    assert len(tail) == TAIL_BYTES_MAX
    assert notice == b"[%d bytes before this were not kept]" % (300_000 - len(rest))


def test_reader_gets_everything_from_its_offset_on() -> None:
    output = Output()
    output.write_bytes(b"hello world")
    output.reader = 6
    assert output.next_piece() == (6, b"world")
    assert output.next_piece() is None
    output.write_bytes(b"!" * 200_000)
    pieces = []
    while piece := output.next_piece():
        pieces.append(piece)
    assert pieces[0][0] == 11 and sum(len(data) for _, data in pieces) == 200_000 < LIVE_BYTES_MAX


def test_reader_of_what_is_gone_is_told_where_the_rest_begins() -> None:
    output = Output()
    output.write_bytes(b"x" * 3 * TAIL_BYTES_MAX)
    output.reader = 0
    offset, data = output.next_piece() or (0, b"")
    assert offset == 2 * TAIL_BYTES_MAX and data


def test_route_follows_hints_but_not_to_who_was_silent() -> None:
    route = Route(["a", "b"])
    assert route.server() == "a"
    assert route.redirected("c") == 0 and route.server() == "c"
    route.joined()
    assert route.failed("c") == 0
    # A follower that has not noticed yet still names it.
    assert route.redirected("c") == 0 and route.server() == "b"
    assert route.redirected("c") == 0 and route.server() == "c"


def test_route_does_not_ask_the_silent_one_next() -> None:
    route = Route(["a", "b"])
    route.failed("a")
    assert route.server() == "b"


def test_route_waits_longer_with_each_failure() -> None:
    route = Route(["a"])
    waits = [route.failed("a") for _ in range(40)]
    assert waits[0] == 0 and max(waits[1:20]) <= 0.15 and 0.5 <= waits[-1] <= 1
