"""A slow reader is disconnected when too many answers wait."""

from __future__ import annotations

from caserver.common.net.slow_readers import PER_READER, STALLED, SlowReaders, Unsent

SIZE = 100 << 10


class Crowd:
    """Has room for four answers."""

    def __init__(self):
        self.readers, self.gone = SlowReaders(4 * (SIZE + PER_READER)), []

    def add(self, name, owner="a", *, sent=0, size=SIZE):
        answer = Unsent((name.encode().ljust(size),), owner, lambda: self.gone.append(name), sent)
        self.readers.add(answer)
        return answer


async def test_a_download_that_makes_progress_survives_later_ones():
    crowd = Crowd()
    crowd.add("download", sent=2000)
    for number in range(20):
        crowd.add(str(number), sent=1000)

    assert crowd.gone == [*map(str, range(17))]


async def test_a_stalled_reader_goes_first_however_much_it_has_read():
    crowd = Crowd()
    crowd.add("slow")
    crowd.add("stalled", sent=9000).moved_at -= STALLED
    for name in "abc":
        crowd.add(name)

    assert crowd.gone == ["stalled"]


async def test_the_owner_that_holds_most_loses_a_reader():
    crowd = Crowd()
    crowd.add("other", "b").moved_at -= STALLED
    for number in range(6):
        crowd.add(str(number), sent=9000)

    assert crowd.gone == ["0", "1", "2"]


async def test_two_answers_above_the_limit_fit_and_leave_nothing_behind():
    crowd = Crowd()
    answers = [crowd.add(name, size=10 * SIZE) for name in "abc"]
    for each in answers:
        crowd.readers.remove(each)

    assert (crowd.gone, crowd.readers.held) == (["a"], 0)


async def test_a_common_part_counts_once_and_until_its_last_reader_is_gone():
    readers = SlowReaders()
    first, second = (Unsent((name, bytes(SIZE), bytes(SIZE)), "a", list) for name in (b"web", b"db"))
    for each in (first, second):
        readers.add(each)
    held = [readers.held]
    for each in (first, second):
        readers.remove(each)
        held.append(readers.held)

    assert held == [SIZE + 2 * PER_READER + 5, SIZE + PER_READER + 2, 0]


async def test_readers_of_one_answer_count_for_their_connections():
    crowd = Crowd()
    answers = [crowd.add("same") for _ in range(20)]

    assert (len(crowd.gone), len({id(each.parts[0]) for each in answers})) == (7, 1)
