import hashlib
from pathlib import Path
from typing import BinaryIO

from dunlin import DunlinError
from dunlin.schema import Document

from ..module_utils.module import run
from ..module_utils.target import Target, merged_labels

DOCUMENTATION = """
module: image
short_description: Import or delete an image
description:
  - The data of an image cannot change, so the task fails if the image of that name has other data.
extends_documentation_fragment: [dunlin.cluster.common, dunlin.cluster.common.writes, dunlin.cluster.specs.image]
options:
  name:
    description: The name of the image.
    type: str
    required: true
  source:
    description:
      - A URL, which a host fetches, decompresses and converts. Only such an image can go to a I(pool).
      - Or a file, which is uploaded as it is. It needs I(format), unless it is a qcow2 or ISO image.
    type: str
  sha256:
    description: The checksum that the source must have.
    type: str
  state:
    description: Whether the image exists.
    type: str
    choices: [present, absent]
    default: present
"""

EXAMPLES = """
- dunlin.cluster.image:
    name: debian-12
    source: debian-12-genericcloud-amd64.qcow2
"""

# The offset and the signature of qcow2 and of ISO 9660, with the format of each.
SIGNATURES = ((0, b"QFI\xfb", "qcow2"), (0x8001, b"CD001", "raw"))


def converge(image: Target, params: Document) -> None:
    exists, source = image.find(params["name"]), params["source"] or ""
    if params["state"] == "absent":
        return image.delete()
    if source.startswith(("http://", "https://")):
        from_url(image, source, params)
    elif source:
        from_file(image, Path(source).expanduser(), params)
    elif not exists:
        raise DunlinError("source is missing")
    if exists:
        image.update(params["labels"], params["spec"])


def from_url(image: Target, url: str, params: Document) -> None:
    if image.now:
        # The cluster stores a URL without its query and password, and the checksum of the converted data.
        stored = image.now["spec"]
        places = {text.partition("?")[0].split("/", 3)[-1] for text in (url, stored.get("source", ""))}
        if len(places) > 1 and stored["sha256"] != str(params["sha256"]).lower():
            raise DunlinError(f"image {params['name']} is from {stored.get('source')}; choose another name")
        return
    request = {"name": params["name"], "url": url, "labels": merged_labels({}, params["labels"]), **params["spec"]}
    image.run_task({"import_image": {**request, "sha256": params["sha256"]}}, on=("Cluster", ""))
    image.now = image.related("Image", params["name"]).now


def from_file(image: Target, file: Path, params: Document) -> None:
    with file.open("rb") as data:
        sha256 = hashlib.file_digest(data, "sha256").hexdigest()
        found = {"sha256": sha256, "size_bytes": data.tell(), "format": format_of(data), "source": file.name}
    if (params["sha256"] or sha256).lower() != sha256:
        raise DunlinError(f"sha256: {file} has the checksum {sha256}")
    if image.now:
        if image.now["spec"]["sha256"] != sha256:
            raise DunlinError(f"image {params['name']} has other data than {file}; choose another name")
        return
    spec = found | params["spec"]
    if not spec["format"] or params["pool"]:
        problem = "pool needs a URL" if params["pool"] else f"format is missing, and {file} is no qcow2 or ISO image"
        raise DunlinError(f"{problem}; `dunlin image import` converts files and stores them in pools")
    if not image.is_dry_run:
        image.cluster.upload(file)
    image.create(params["name"], params["labels"], spec)


def format_of(data: BinaryIO) -> str | None:
    for offset, signature, name in SIGNATURES:
        data.seek(offset)
        if data.read(len(signature)) == signature:
            return name
    return None


if __name__ == "__main__":
    run(DOCUMENTATION, converge, "Image")
