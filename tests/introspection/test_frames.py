"""Check what Relet assumes about the internals of Python's frames."""

from concurrent.futures import ThreadPoolExecutor
from types import TracebackType

from relet.introspection import frames
from relet.introspection.frames import (
    empty_frame,
    file_of,
    is_frame_of,
    traceback_lines,
    with_calling_frames,
)


def defined_in(module, expression):
    """Return a function that evaluates an expression as if it belonged to another module."""
    return eval(f"lambda: {expression}", {**vars(frames), "__name__": module})  # noqa: S307  the text is a constant


def test_generator_is_recognized_only_in_a_thread_pool():
    check = defined_in("binding", "is_called_by_pooled_generator(through='binding')")

    def dependency():
        yield check()

    assert not next(dependency())
    with ThreadPoolExecutor() as pool:
        assert pool.submit(next, dependency()).result()
        assert not pool.submit(check).result()


def test_error_that_was_never_raised_gets_its_callers():
    def inner():
        return with_calling_frames(ValueError(), lambda frame: is_frame_of(frame, outer))

    def outer():
        return inner()

    assert traceback_lines(outer()) == [(__file__, each.__code__.co_firstlineno + 1) for each in (outer, inner)]


def test_empty_frame_has_a_location_and_no_variables():
    frame = empty_frame("shop.py", "charge", 7)

    assert file_of(TracebackType(None, frame, 0, 7)) == "shop.py"
    assert (frame.f_code.co_name, dict(frame.f_locals), frame.f_back) == ("charge", {}, None)


def test_running_imports_are_listed_without_the_main_module():
    assert defined_in("json", "importing_modules()")() == frames.importing_modules()
    for module, listed in (("json", ["json"]), ("__main__", []), ("not_imported", [])):
        at_top_level = eval("importing_modules()", {**vars(frames), "__name__": module})  # noqa: S307  a constant
        assert at_top_level == listed + frames.importing_modules()
