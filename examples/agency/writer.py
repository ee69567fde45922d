"""Write the text of a site with Claude, or with an offline mock that costs nothing."""

from __future__ import annotations

import json
import os
from typing import NamedTuple
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import msgspec

from examples.agency.leads import Lead

MODEL = os.environ.get("ANTHROPIC_MODEL") or "claude-haiku-4-5"
_API_URL = "https://api.anthropic.com"

_PROMPT = """Write the words of a one-page web site for a small company. Answer with JSON alone:
{"headline": "at most 8 words", "intro": "two sentences", "services": [{"name": "…", "text": "one sentence"}, 3 of them],
 "promise": "one sentence"}. The company is: """


class Service(msgspec.Struct, frozen=True):
    """One service that the company offers."""

    name: str
    text: str


class Words(msgspec.Struct, frozen=True):
    """All the text of a site."""

    headline: str
    intro: str
    services: tuple[Service, ...]
    promise: str


class Reply(NamedTuple):
    """The model's reply and its token usage.

    Record the tokens before parsing the reply, because they are billed even if the reply is invalid.
    """

    text: str
    input_tokens: int
    output_tokens: int

    @property
    def words(self) -> Words:
        """Parse the JSON in the reply, ignoring any code fence or sentence around it.

        Raises ValueError if the reply is invalid. A retry may produce a valid one.
        """
        return msgspec.json.decode(self.text[self.text.find("{") : self.text.rfind("}") + 1], type=Words)


class Busy(Exception):
    """Claude is rate-limited or overloaded. `after` is the number of seconds to wait before a retry."""

    def __init__(self, after: str) -> None:
        super().__init__(f"Claude is busy. Retry after {after} s")
        self.after = after


def write_with_claude(lead: Lead) -> Reply:
    """Request a site's text from Claude. Raises Busy, or OSError for any other failure that is worth retrying."""
    body = {
        "model": MODEL,
        "max_tokens": 1024,
        "messages": [{"role": "user", "content": _PROMPT + msgspec.json.encode(lead).decode()}],
    }
    headers = {
        "x-api-key": os.environ["ANTHROPIC_API_KEY"],
        "anthropic-version": "2023-06-01",
        "content-type": "application/json",
    }
    base_url = os.environ.get("ANTHROPIC_BASE_URL", _API_URL)
    try:
        with urlopen(Request(f"{base_url}/v1/messages", json.dumps(body).encode(), headers), timeout=60) as response:
            reply = json.load(response)
    except HTTPError as error:
        error.close()
        if error.code in (429, 503, 529):
            after = error.headers.get("retry-after", "")
            raise Busy(after if after.isdecimal() and after != "0" else "10") from error
        raise
    text = "".join(part.get("text", "") for part in reply["content"])
    return Reply(text, reply["usage"]["input_tokens"], reply["usage"]["output_tokens"])


def write_offline(lead: Lead) -> Reply:
    """Fill in a fixed template instead of calling Claude. Token counts are estimated at four characters per token."""
    words = Words(
        headline=f"Your {lead.trade} in {lead.city}",
        intro=f"{lead.company} has looked after {lead.city} for years. Come by, or call us: we take the time that it takes.",
        services=(
            Service("By hand", f"Everything that leaves our {lead.trade} was made or checked by one of us."),
            Service("At your place", f"We come to you, anywhere in {lead.city} and around it."),
            Service("On time", "You get a day and an hour, and that is when it is done."),
        ),
        promise="If you are not happy with it, we do it again.",
    )
    prompt = _PROMPT + msgspec.json.encode(lead).decode()
    reply = msgspec.json.encode(words).decode()
    return Reply(reply, len(prompt) // 4, len(reply) // 4)
