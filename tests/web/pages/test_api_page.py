"""Test the dashboard's page that documents the HTTP API."""

import re

from starlette.testclient import TestClient

from tests.web.pages.test_pages import BASE


def test_api_page_shows_the_location_and_type_of_each_field_and_whether_it_is_required(open_site: TestClient):
    page = open_site.get(f"{BASE}/api").text

    def fields(operation: str) -> dict[str, list[str]]:
        table = page.partition(f'aria-label="Fields of {operation}"')[2].partition("</table>")[0]
        rows = re.findall(r'<th scope="row"[^>]*>([^<]+)</th>(.*)', table)
        return {name: re.findall(r"<td>([^<]*)", cells) for name, cells in rows}

    assert fields("tokens.add")["name"] == ["body", "text", "yes"]
    assert fields("tokens.add")["scopes"] == ["body", "list", ""]
    assert fields("jobs.show")["id"] == ["path", "text", "yes"]
    assert fields("jobs.list")["limit"] == ["query", "whole number", ""]
