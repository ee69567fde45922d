"""The task that the workers in this folder run. Python declares its types and its policy; the body is theirs."""

from relet import App

app = App()


# The SHA-256 of a text, in hexadecimal, after a pause. An empty text is an error.
@app.task(name="text.digest", executor="remote", queue="text", timeout="1m")
def digest(text: str, seconds: float = 0) -> str: ...
