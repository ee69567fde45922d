"""Read the `__pydantic_*__` attributes of a class, without importing pydantic."""

from __future__ import annotations

from typing import Any

FIELDS_ATTRIBUTE = "__pydantic_fields__"
"""The attribute in which a model or a pydantic dataclass has its fields by name."""


def is_fully_defined(cls: object) -> bool:
    """Return False if pydantic has not yet resolved the forward references of this class."""
    return getattr(cls, "__pydantic_complete__", True)


def is_root_model(cls: object) -> bool:
    return getattr(cls, "__pydantic_root_model__", False)


def dataclass_config(cls: object) -> Any:
    """Return the pydantic configuration of a dataclass or TypedDict, or None."""
    return getattr(cls, "__pydantic_config__", None)


def without_type_arguments(cls: type) -> type:
    """Return `Page` for the generic model `Page[int]`. Any other class is returned as it is."""
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls


def computed_fields(cls: object) -> dict[str, Any]:
    """Return a model's computed fields by name. Before pydantic 2.6, only an instance has `model_computed_fields`."""
    decorators = getattr(getattr(cls, "__pydantic_decorators__", None), "computed_fields", {})
    return {name: decorator.info for name, decorator in decorators.items()}


def has_validators_or_serializers(model: Any) -> bool:
    hooks = model.__pydantic_decorators__
    return any((hooks.field_validators, hooks.model_validators, hooks.field_serializers, hooks.model_serializers))
