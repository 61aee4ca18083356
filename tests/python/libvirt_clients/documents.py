"""Defines the public domains in ../shared/cases/domains."""

import re
from pathlib import Path

import pytest
from harness import ROOT, attempt, run

FILES = sorted((ROOT / "../shared/cases/domains").glob("*.xml"))
assert FILES, "the public domains in ../shared/cases/domains are missing"


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.name)
def test_a_domain_is_defined_or_refused_by_field(virsh, file):
    done = attempt(f"virsh --connect {virsh.uri} define {file}")
    print(done.stdout, done.stderr)
    if done.returncode != 0:
        assert re.search(r"/domain\b|spec\.\w+|line \d+", done.stderr), done.stderr
        return
    name = re.match(r"Domain '(.*)' defined", done.stdout)[1]
    try:
        Path("dumped.xml").write_text(xml := virsh(f"dumpxml {name}"))
        # The disk of a container has a name that the schema does not allow.
        if "<target dev='root'" not in xml:
            run("virt-xml-validate dumped.xml domain")
        virsh("define dumped.xml")
        assert virsh(f"dumpxml {name}") == xml
    finally:
        virsh(f"undefine {name}")
