"""Read a job's stream as the page in the manual does."""


def parts_of(events):
    parts = {}
    for event in events:
        if event.kind == "text":
            parts[event.part] = event.text if event.replaces else parts[event.part] + event.text
    return parts


def page_of(events):
    return "".join(parts_of(events).values())


def read_until(events, text):
    """Take events until the page shows this text, and return them."""
    seen = []
    while page_of(seen) != text:
        seen.append(next(events))
    return seen


def final_page(job, earlier=()):
    """Return the page of a finished job. It must be the same after a reconnection at any event, also of `earlier`."""
    assert job.state.ended, job.info().error
    events = list(job.stream())
    for seen in (events, earlier):
        for count, event in enumerate(seen, 1):
            assert page_of([*seen[:count], *job.stream(after=event.cursor)]) == page_of(events)
    assert events[-1].kind == "end"
    return page_of(events)
