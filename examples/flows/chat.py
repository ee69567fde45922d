"""A chat session that answers each message once, in order, and closes after an hour of silence."""

import re

from relet import App, Context, Flow

app = App()

MESSAGES_PER_ROUND = 50
"""The number of messages after which the flow starts a new round, so that resuming it stays cheap."""
REMEMBERED_LINES = 20


def post(session_id: str, text: str, message_id: str) -> None:
    """Send a message, and start the session if needed. If the session is just closing, its rerun gets the message."""
    with app.transaction():
        session.options(rerun=True).enqueue(session_id, [])
        app.emit(f"chat:{session_id}", text, idempotency_key=message_id)


@app.task(name="chat.session", unique="chat:{session_id}")
def session(flow: Flow, session_id: str, history: list[str]) -> list[str]:
    """Answer the events `chat:SESSION_ID`, and return the end of the conversation."""
    for count, (turn, text) in enumerate(flow.each(f"chat:{session_id}", str, idle="1h"), 1):
        answer = turn.step(compose_answer.call(history, text))
        turn.step(send.call(session_id, answer))
        history = [*history, text, answer][-REMEMBERED_LINES:]
        if count == MESSAGES_PER_ROUND:
            flow.again(session_id, history)  # The next round continues with the first unread message.
    if history:  # A rerun may find that all messages have been answered.
        flow.step(send.call(session_id, "This chat is closed. Write again if you need more help."))
    return history


@app.task(name="chat.compose_answer")
def compose_answer(ctx: Context, history: list[str], text: str) -> str:
    """Stream a canned answer to the readers of `job.stream()`. A real app would pass on a language model's tokens."""
    answer = f"You wrote: {text}" if history else f"Welcome! You wrote: {text}"
    for token in re.split("( )", answer):
        ctx.stream(token)
    return answer


@app.task(name="chat.send")
def send(ctx: Context, session_id: str, text: str) -> None:
    """Log a message. A real app would push it to the user's browser here."""
    ctx.log(text, session=session_id)
