from dunlin import DunlinError
from dunlin.schema import Document

from ..module_utils import power
from ..module_utils.module import run
from ..module_utils.target import Target

DOCUMENTATION = """
module: object
short_description: Create, change or delete an object of any kind
description:
  - Takes the fields of a document for C(dunlin apply). It never moves an object to another project.
extends_documentation_fragment: [dunlin.cluster.common, dunlin.cluster.common.writes]
options:
  kind:
    description: The kind of the object, such as C(Project), C(User), C(Binding), C(Volume) or C(Network).
    type: str
    required: true
  name:
    description: Its name.
    type: str
    required: true
  spec:
    description: The fields to set. A null resets one. An C(ApiToken) has C(user), C(ttl_s), C(roles) and C(project).
    type: dict
  state:
    description: Whether the object exists.
    type: str
    choices: [present, absent]
    default: present
  password:
    description: For a C(User) who has no password yet.
    type: str
  secret:
    description: For a new C(ApiToken), the token itself, which is C(dlt_) and 64 random hex digits.
    type: str
"""

EXAMPLES = """
- dunlin.cluster.object:
    kind: Project
    name: bank
    spec: {quota: {vms: 20}}
"""

# The field that tells objects of one name apart within a project.
OWNERS = {"Volume": "pool", "ApiToken": "user", "Snapshot": "vm_name"}


def converge(target: Target, params: Document) -> None:
    name, spec = params["name"], params["spec"]
    for option, kind in (("password", "User"), ("secret", "ApiToken")):
        if params[option] is not None and target.kind != kind:
            raise DunlinError(f"{option} is only for the kind {kind}")
    owner = spec.get(OWNERS.get(target.kind))
    head, _, short = name.partition("/")
    if target.kind == "Volume" and owner and short and "/" not in short:
        # PROJECT/NAME, or else POOL/NAME.
        if not target.find(f"{head}/{owner}/{short}"):
            target.find(name)
    else:
        target.find(f"{owner}/{name}" if owner and not short else name)
    if target.kind == "Volume" and target.now and owner not in (None, target.now["spec"]["pool"]):
        # The cluster also reads POOL/NAME as PROJECT/NAME.
        target.before = target.now = {}
    if params["state"] == "absent":
        return power.delete(target) if target.kind == "Vm" else target.delete()
    if target.kind == "ApiToken":
        return converge_token(target, params)
    if target.now:
        target.update(params["labels"], spec)
    elif target.kind == "Volume" and (moved := target.related("Volume", name).now):
        # An empty volume must not take the place of one that was moved.
        raise DunlinError(f"volume {name} is in pool {moved['spec']['pool']}, not in {owner}")
    else:
        target.create(name, params["labels"], spec)
    if params["password"] and not target.now.get("status", {}).get("password_set"):
        send_credential(target, "PUT", f"{target.path(name)}/password", {"password": params["password"]})


def converge_token(token: Target, params: Document) -> None:
    wanted = {"project": token.cluster.context.project, **params["spec"]}
    if token.now:
        limits = [(spec.get("project"), set(spec.get("roles", []))) for spec in (token.now["spec"], wanted)]
        if limits[0] != limits[1]:
            raise DunlinError(f"token {params['name']} has other roles or another project, which cannot change")
    elif params["secret"]:
        send_credential(token, "POST", "/v1/api-tokens", {**wanted, "name": params["name"], "token": params["secret"]})
        token.now = token.related("ApiToken", f"{wanted.get('user')}/{params['name']}").now
    else:
        raise DunlinError("secret is missing: a token that the cluster chose could only be returned by printing it")


def send_credential(target: Target, method: str, path: str, body: Document) -> None:
    """These requests have no dry run."""
    if not target.is_dry_run:
        target.cluster.request(method, path, body)
    target.is_changed = True


if __name__ == "__main__":
    run(DOCUMENTATION, converge)
