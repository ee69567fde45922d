"""Decode text files in the encodings that users' tools produce, such as Notepad or PowerShell's `>`."""

from __future__ import annotations

import codecs

from relet.errors import UsageError

_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF8, "utf-8"),
    # Check UTF-32 LE first, because its byte-order mark begins with that of UTF-16 LE.
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


def decode_text_file(raw: bytes, name: object) -> str:
    """Decode a file as UTF-8, or as its byte-order mark specifies, and convert all line endings to line feeds.

    Raises UsageError for any other encoding. The message never includes the text, which may contain secrets.
    """
    mark, encoding = next((known for known in _BYTE_ORDER_MARKS if raw.startswith(known[0])), (b"", "utf-8"))
    body = raw[len(mark) :]
    if not mark and b"\0" in body:
        raise _encoding_error(name, "contains NUL bytes, so it may be UTF-16 without a byte-order mark")
    try:
        text = body.decode(encoding)
    except UnicodeDecodeError as error:
        line = body.count(b"\n", 0, error.start) + 1
        problem = (
            f"is not UTF-8: line {line} has the byte 0x{body[error.start]:02X}, as in a Windows or Latin-1 encoding"
        )
        raise _encoding_error(name, f"is truncated or is not valid {encoding.upper()}" if mark else problem) from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _encoding_error(name: object, problem: str) -> UsageError:
    return UsageError(f"{name} {problem}. Nothing was read from it. Save it as UTF-8.")
