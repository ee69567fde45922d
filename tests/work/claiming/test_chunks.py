"""Test how the consumer gathers claimed jobs into chunks."""

from msgspec.structs import replace

from relet.clock import MS, SECOND
from relet.job.chunk import ChunkSpec
from relet.store.port.values import TurnResult
from relet.work.claiming.actions import FillChunks, Sleep, StartChunks, Turn
from tests.work.claiming.test_consumer import SESSION, action, make_consumer
from tests.work.factories import answer, claim, ended


class Backlog:
    """Drives a consumer against a list of ready jobs. Those of the task "t" run in chunks of 100."""

    def __init__(self, ready, slots=2, wait_us=SECOND, **config):
        self.ready = list(ready)
        self.consumer = make_consumer(slots, chunks={"t": ChunkSpec(print, 100, wait_us)}, **config)
        self.now = 0
        self.fills = 0
        self.started = []

    def run(self, for_us=100 * MS):
        """Let this time pass, and return the sizes of all chunks that have started."""
        end = self.now + for_us
        while self.now < end:
            match action(self.consumer, self.now):
                case Sleep(until):
                    self.now = min(until or end, end)
                case StartChunks(chunks):
                    self.started += chunks
                case Turn() as turn:
                    found = self._take(self.ready, turn.request.limit) if turn.request else ()
                    self.consumer.handle_turn_result(turn, answer(turn, *found), self.now, 100)
                case FillChunks() as fill:
                    self.fills += 1
                    found = self._take([job for job in self.ready if job.task == "t"], fill.request.limit)
                    self.consumer.chunks.record_fill(fill, len(found), self.now, 50 * MS)
                    self.consumer.handle_extra_claims(SESSION, fill.request, TurnResult(True, 0, (), found), self.now)
        return [len(chunk) for chunk in self.started]

    def _take(self, jobs, limit):
        taken = tuple(jobs[:limit])
        ids = {job.job_id for job in taken}
        self.ready = [job for job in self.ready if job.job_id not in ids]
        return taken

    def finish(self, keys):
        self.consumer.finish(SESSION, [ended(int.from_bytes(job_id)) for job_id, _ in keys], self.now)


def items(count, tenants=1):
    return [replace(claim(n), options=f'{{"fair":"{n % tenants}"}}') for n in range(count)]


def others(count):
    return [replace(claim(10_000 + n), task="other") for n in range(count)]


def test_chunk_takes_one_slot_until_its_last_item_is_settled():
    backlog = Backlog(items(500), wait_us=0)
    assert backlog.run() == [100, 100]
    assert len(backlog.ready) == 300

    backlog.finish(backlog.started[0][1:])
    assert backlog.run() == [100, 100]
    backlog.finish(backlog.started[0][:1])
    assert backlog.run() == [100, 100, 100]


def test_partial_chunk_starts_after_its_wait():
    backlog = Backlog(items(3))
    assert backlog.run(SECOND) == []
    assert backlog.run(1) == [3]


def test_burst_does_not_wait():
    assert Backlog(items(130), is_burst=True).run() == [100, 30]


def test_open_chunk_leaves_the_slot_to_other_jobs_and_gets_the_next_one_when_due():
    first, second = others(2)
    backlog = Backlog([*items(3), first, second], slots=1)
    assert backlog.run(2 * SECOND) == []
    assert backlog.ready == [second]

    backlog.finish([(first.job_id, 1)])
    assert backlog.run() == [3]
    assert backlog.ready == [second]


def test_backlog_of_items_does_not_overtake_a_more_urgent_job():
    backlog = Backlog(items(500), slots=1)
    backlog.run()
    backlog.ready[:0] = others(1)
    backlog.finish(backlog.started[0])

    assert backlog.run() == [100]
    assert len(backlog.ready) == 400


def test_tenants_that_take_turns_still_get_full_chunks():
    assert Backlog(items(2_000, tenants=5), slots=10).run() == [100] * 10


def test_many_tenants_divide_the_items_that_a_worker_may_hold():
    assert min(Backlog(items(2_000, tenants=120), slots=10).run()) >= 1_000 // 120


def test_worker_leaves_most_items_to_others_if_none_can_share_a_chunk():
    backlog = Backlog(items(1_000, tenants=1_000), slots=10)

    assert backlog.run(2 * SECOND) == [1] * 10
    assert len(backlog.ready) > 600


def test_slow_search_for_more_items_is_not_repeated_at_once():
    first, second = items(2)
    backlog = Backlog([first, *others(5)], slots=1)
    backlog.run()
    backlog.ready.insert(0, second)
    backlog.finish([(others(1)[0].job_id, 1)])
    backlog.run()

    assert second not in backlog.ready
    assert backlog.fills == 1


def test_chunk_starts_in_the_slot_of_a_run_that_waits():
    (waiter,) = others(1)
    backlog = Backlog([*items(1), waiter], slots=1)
    assert backlog.run(2 * SECOND) == []

    backlog.consumer.lending.wait({(waiter.job_id, 1): [claim(0).job_id]}, backlog.now)
    assert backlog.run() == [1]
