from dunlin import DunlinError
from dunlin.schema import Document

from ..module_utils.module import run
from ..module_utils.target import Target

DOCUMENTATION = """
module: object_info
short_description: Read objects of any kind
description:
  - Returns the matching objects in C(objects), with their status. With I(name), C(object) is that one, or null.
extends_documentation_fragment: [dunlin.cluster.common]
options:
  kind:
    description: The kind of the objects, such as C(Vm) or C(Host).
    type: str
    required: true
  name:
    description: Only the object of this name.
    type: str
  label_selector:
    description: Only those with these labels, such as C(tier=web,env!=test).
    type: str
  field_selector:
    description: Only those with these fields, such as C(status.phase=Running).
    type: str
"""

EXAMPLES = """
- dunlin.cluster.object_info:
    kind: Vm
    label_selector: tier=web
  register: web
"""


def read(target: Target, params: Document) -> Document:
    filters = {name: params[name] for name in ("label_selector", "field_selector") if params[name] is not None}
    if params["name"] is None and target.kind != "Cluster":
        return {"objects": list(target.cluster.documents(target.kind, **filters))}
    if filters:
        raise DunlinError("a name cannot be combined with a selector")
    return {"objects": [target.now] if target.find(params["name"]) else []}


if __name__ == "__main__":
    run(DOCUMENTATION, read)
