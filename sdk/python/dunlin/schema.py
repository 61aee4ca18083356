"""The JSON Schemas in the OpenAPI description. The build uses this file too, so it imports nothing of the package."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

Document = dict[str, Any]


@dataclass(frozen=True)
class Schema:
    """The schema of one value."""

    schemas: Document
    own: Document

    @classmethod
    def of_spec(cls, description: Document, kind: str) -> "Schema":
        """That of the `spec` of a kind."""
        schemas = description["components"]["schemas"]
        return cls(schemas, schemas[kind]).inner("spec")

    def _forms(self) -> Iterator[Document]:
        """The schema, and all that it refers to or has as alternatives."""
        yield self.own
        target = [self.schemas[self.own["$ref"].rpartition("/")[2]]] if "$ref" in self.own else []
        for other in (*target, *self.own.get("anyOf", []), *self.own.get("oneOf", [])):
            yield from Schema(self.schemas, other)._forms()

    def fields(self) -> dict[str, "Schema"]:
        """The named fields of an object, of all its alternatives."""
        properties = (form.get("properties", {}) for form in self._forms())
        return {name: Schema(self.schemas, field) for one in properties for name, field in one.items()}

    def inner(self, key: str = "") -> "Schema":
        """The schema of a field, or of the items of a list or map. That of an unknown field is empty."""
        for form in self._forms():
            named, patterned = form.get("properties", {}).get(key), form.get("patternProperties", {}).values()
            for found in (named, form.get("items"), *patterned, form.get("additionalProperties")):
                if isinstance(found, dict):
                    return Schema(self.schemas, found)
        return Schema(self.schemas, {})

    def types(self) -> set[str]:
        """The JSON types that a value may have, other than null."""
        listed = (form.get("type", []) for form in self._forms())
        return {name for names in listed for name in ([names] if isinstance(names, str) else names)} - {"null"}

    def has_alternatives(self) -> bool:
        """Whether the key of an object chooses one of several variants, as in a disk's `source`."""
        return any("oneOf" in form for form in self._forms())

    def secrets(self, value: object) -> Iterator[str]:
        """The secrets within a value."""
        if isinstance(value, dict):
            for key, item in value.items():
                yield from self.inner(key).secrets(item)
        elif isinstance(value, list):
            for item in value:
                yield from self.inner().secrets(item)
        elif value and any(form is self.schemas["Secret"] for form in self._forms()):
            yield str(value)
