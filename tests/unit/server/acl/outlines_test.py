"""Outlines of patterns, compared with RE2 itself."""

import itertools
import random
from fnmatch import fnmatchcase

import pytest

from caserver.server.acl.outlines import outline_of_text, outlines_of_pattern
from caserver.server.acl.selector import Values, parse_selector
from tests.testkit.seeds import seeded


@pytest.mark.parametrize(
    ("pattern", "outlines"),
    [
        ("^repo:(a|b)/", "repo:a/* repo:b/*"),
        ("^a|b$", "a* *b"),
        (r"(?i)\Aa\.b[.]c.d\z", "a.b.c*d"),
        (r"^a[]|)][[:alpha:]|]\x41\pL\p{Greek}\101b$", "a*b"),
        ("^a.*b$", "a*b"),
        ("(?m)^a$", "*"),
        ("(" * 500 + "a" + ")" * 500, "*a*"),
    ],
    ids=range(7),
)
def test_an_outline_has_the_fixed_parts(pattern, outlines):
    assert outlines_of_pattern(pattern) == set(outlines.split())


def test_groups_cannot_multiply_the_outlines_without_limit():
    assert len(outlines_of_pattern("(a|b)" * 200)) == 128


@pytest.mark.slow
def test_each_text_that_matches_fits_an_outline():
    chance = random.Random(seeded(1))
    pieces = r"a a b / ^ $ . * + ? | ( ) (a|b) (?: (?s) {0} {2} [ab] [^a] [ ] \b \/ \$ \x61 \Q \E".split()  # noqa: SIM905
    texts = ["".join(letters) for size in range(4) for letters in itertools.product("ab/$", repeat=size)]
    matched = 0
    for _ in range(500):
        pattern = chance.choice(("", "^")) + "".join(chance.choices(pieces, k=4)) + chance.choice(("", "$"))
        try:
            selector = parse_selector(f"value.a matches `{pattern}`")
        except ValueError:
            continue
        outlines = outlines_of_pattern(pattern)
        for text in (text for text in texts if selector.matches(Values({"a": text}, {}))):
            matched += 1
            assert any(fnmatchcase(outline_of_text(text), outline) for outline in outlines), (pattern, text)

    assert matched > 1000
