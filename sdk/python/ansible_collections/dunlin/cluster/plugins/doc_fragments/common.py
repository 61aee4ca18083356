"""The options that the modules and the inventory share."""


class ModuleDocFragment:
    DOCUMENTATION = """
options:
  context:
    description: A context of the command line. The default is the current one.
    type: str
  config:
    description: The context file. The default is C(DUNLIN_CONFIG), or that of the command line.
    type: path
  endpoints:
    description: The controllers. The default is C(DUNLIN_ENDPOINT), or those of the context.
    type: list
    elements: str
  token:
    description: An API token. The default is C(DUNLIN_API_TOKEN), or the identity of the context.
    type: str
  authority:
    description: Fingerprint of the cluster's authority, in place of a context. The default is C(DUNLIN_AUTHORITY).
    type: str
  project:
    description: The project to work in. The default is C(DUNLIN_PROJECT), or a member's only project.
    type: str
"""

    WRITES = """
options:
  labels:
    description: Labels to set. Others stay, and a null removes one.
    type: dict
  timeout_s:
    description: Limit of each wait, in seconds.
    type: int
    default: 600
notes:
  - Supports check mode and diffs. Fields that a task does not name stay as they are.
  - Returns the object in C(object), as the API shows it.
"""
