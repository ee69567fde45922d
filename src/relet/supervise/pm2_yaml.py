"""Parse YAML with the types that PM2 gives its values.

PM2 uses js-yaml 4, which follows YAML 1.2. PyYAML follows YAML 1.1, in which `NO` and `off` are booleans, `9:30` is the
number 570 and `0123` is octal. This module replaces PyYAML's rules for unquoted values. A date stays text.
"""

from __future__ import annotations

import re
from typing import Any, cast

import yaml

_TAG = "tag:yaml.org,2002:"
_UNQUOTED_TYPES = {
    "null": r"~|null|Null|NULL|",
    "bool": r"true|True|TRUE|false|False|FALSE",
    "int": r"[-+]?(?:0b[01]+|0o[0-7]+|0x[0-9a-fA-F]+|[0-9]+)",
    "float": r"(?:[-+]?[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?",
    "merge": r"<<",
}


class _Loader(yaml.SafeLoader):
    def resolve(self, kind: type[yaml.Node], value: Any, implicit: Any) -> str:
        """Return the tag of a node that has no explicit one. `implicit[0]` is true for an unquoted scalar."""
        if kind is not yaml.ScalarNode:
            return _TAG + ("seq" if kind is yaml.SequenceNode else "map")
        types = _UNQUOTED_TYPES.items() if implicit[0] else ()
        return _TAG + next((name for name, pattern in types if re.fullmatch(pattern, value)), "str")


def _construct_int(_loader: _Loader, node: yaml.Node) -> int:
    text = cast("str", node.value)
    return int(text, 10 if text.lstrip("+-").isdecimal() else 0)


_Loader.add_constructor(f"{_TAG}int", _construct_int)


def read(text: str) -> Any:
    """Return the value of a YAML document. Raises ValueError."""
    try:
        return yaml.load(text, _Loader)
    except yaml.YAMLError as error:
        raise ValueError(error) from None
    except (LookupError, AttributeError, TypeError):  # PyYAML does not check values such as `!!bool maybe`.
        raise ValueError("a value does not match its YAML type tag, as in `!!bool maybe`") from None
