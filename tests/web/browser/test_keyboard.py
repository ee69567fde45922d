"""Test the command palette, keyboard selection of rows, the action menu, and undo."""

from collections.abc import Callable
from typing import Any

import pytest

from relet import App
from tests.app.work import work_off
from tests.support.waiting import until

pytestmark = pytest.mark.system


NewPage = Callable[..., Any]


def waiting(app: App, queue: str, count: int) -> list[str]:
    return [
        str(app.enqueue_by_name("mail.send", {"to": "x", "n": n}, queue=queue, delay="1h").id) for n in range(count)
    ]


def test_command_palette_finds_pages_queues_tasks_jobs_and_actions(
    new_page: NewPage, served: str, app: App, axe: str, errors: list[str]
):
    page = new_page()
    keys = page.keyboard

    def choose(typed: str, first: str, leads_to: str) -> None:
        page.goto(f"{served}/limits")
        keys.press("Control+k")
        page.wait_for_selector("#palette[open]")
        keys.type(typed)
        page.wait_for_selector(f'#found-0[aria-selected=true]:has-text("{first}")')
        assert page.get_attribute("#find", "aria-activedescendant") == "found-0"
        keys.press("Enter")
        page.wait_for_url(f"**{leads_to}")

    held = str(app.jobs.list(state="running")[0].id)
    choose("dead l", "Dead letters", "/dead")
    choose("queue sit", "sites", "/queues/sites")
    choose("task mail", "mail.send", "/jobs?q=task:mail.send")
    choose(held, held, f"/jobs/{held}")
    choose("pause crm", "Pause", "/limits")
    page.wait_for_selector('.said:has-text("Limit crm paused.")')
    page.click("text=Undo")
    page.wait_for_selector('.said:has-text("Limit crm resumed.")')
    page.wait_for_load_state()
    keys.press("Control+k")
    page.evaluate(f"{axe};0")
    assert page.evaluate("axe.run(document.querySelector('#palette'))")["violations"] == []
    keys.press("Escape")
    assert page.locator("#palette[open]").count() == 0
    assert errors == []


def test_keyboard_shortcuts_select_a_range_of_rows_or_all_jobs_that_match_the_filter(
    new_page: NewPage, served: str, app: App
):
    ids = waiting(app, "ranged", 6)
    page = new_page()
    page.goto(f"{served}/jobs?q=queue:ranged")
    for key in ("j", "j", "x", "j", "j", "Shift+X"):
        page.keyboard.press(key)
    assert page.inner_text("[data-picked]") == "3 jobs"
    page.keyboard.press("a")
    assert page.inner_text("[data-picked]") == "All that match"
    page.keyboard.press("c")
    page.wait_for_selector('button:focus:has-text("Cancel 6 jobs")')
    page.keyboard.press("Enter")
    page.wait_for_selector('.said:has-text("6 jobs cancelled.")')
    assert {str(app.job(one).info().state) for one in ids} == {"cancelled"}


def test_dot_key_opens_action_menu_for_current_row(new_page: NewPage, served: str, app: App):
    newest = waiting(app, "dotted", 2)[1]
    page = new_page()
    page.goto(f"{served}/jobs?q=queue:dotted")
    page.keyboard.press("j")
    page.keyboard.press(".")
    offered = page.locator("#found li .text").all_inner_texts()
    assert offered == ["Snooze", "Set priority", "Cancel"]
    page.keyboard.type("cancel")
    page.keyboard.press("Enter")
    page.wait_for_selector('button:focus:has-text("Cancel 1 job")')
    page.keyboard.press("Enter")
    page.wait_for_selector(".said")
    assert app.job(newest).info().state == "cancelled"
    app.jobs.cancel(queue="dotted")


def test_job_list_shows_only_the_buttons_that_apply_to_the_selected_jobs(new_page: NewPage, served: str, app: App):
    dead = app.enqueue_by_name("mail.send", {"to": "bad"}, queue="mixed").id
    work_off(app)
    (scheduled,) = waiting(app, "mixed", 1)
    page, plain = new_page(), new_page(java_script_enabled=False)
    for one in (page, plain):
        one.goto(f"{served}/jobs?q=queue:mixed")
    page.check(f"[value='{dead}']")
    assert page.locator(".bulk button:visible").all_inner_texts() == ["Retry: 1", "Resolve"]
    page.check(f"[value='{scheduled}']")
    waits = ["Snooze", "Set priority", "Cancel"]
    assert page.locator(".bulk button:visible").all_inner_texts() == [*waits, "Retry: 1", "Resolve"]
    assert plain.locator(".bulk button:visible").all_inner_texts() == [*waits, "Retry", "Resolve"]
    app.jobs.cancel(queue="mixed")


@pytest.mark.parametrize("place", ["", "/jobs", "/dead", "/queues/email"])
def test_help_lists_shortcuts_available_on_current_page(new_page: NewPage, served: str, place: str):
    page = new_page()
    page.goto(served + place)
    page.keyboard.press("?")
    listed = page.locator("#help dt").all_inner_texts()
    acts = page.evaluate("[...document.querySelectorAll('[data-act]')].map((button) => button.dataset.act)")
    pages = page.evaluate("[...document.querySelectorAll('.links a')].map((link) => 'g' + link.dataset.key)")
    said = {line.replace("\n", "") for line in listed}
    assert set(acts) | set(pages) | {"Ctrlk", "/", "?", ".", "t", "Esc"} <= said
    assert ("j" in said) == (page.locator("[data-rows]").count() > 0)
    assert ("a" in said) == (page.locator("[data-all]").count() > 0)


def test_undo_after_postponing_a_job_restores_its_original_run_time(new_page: NewPage, served: str, app: App):
    (job_id,) = waiting(app, "undone", 1)
    due = app.job(job_id).info().run_at
    page = new_page()
    page.goto(f"{served}/jobs/{job_id}")
    page.fill("input[name=due]:visible", "3h")
    page.click("text=Snooze")
    page.wait_for_selector(".said")
    until(lambda: app.job(job_id).info().run_at != due)
    page.click("text=Undo")
    until(lambda: app.job(job_id).info().run_at == due)
    app.job(job_id).cancel()


def test_search_bar_completes_a_field_and_its_value_by_keyboard(new_page: NewPage, served: str):
    page = new_page()
    page.goto(f"{served}/queues")
    page.keyboard.press("/")
    for typed, offered in (("ann -queu", "queue:"), ("ema", "email")):
        page.keyboard.type(typed)
        page.wait_for_selector(f"#completions li:only-child:text-is('{offered}')")
        page.keyboard.press("ArrowDown")
        page.keyboard.press("Enter")
    with page.expect_navigation():
        page.keyboard.press("Enter")
    assert page.input_value("#q") == "ann -queue:email"


def test_navigation_menu_opens_on_a_phone_screen_without_javascript(new_page: NewPage, served: str):
    page = new_page(java_script_enabled=False, viewport={"width": 390, "height": 844})
    page.goto(served)
    assert page.locator(".links a:visible").count() == 0
    page.press(".fold summary", "Enter")
    assert page.is_visible(".links [data-k=jobs]")
    assert not page.is_visible(".links [data-k=nodes]")
