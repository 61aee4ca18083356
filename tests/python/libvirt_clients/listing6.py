"""Listing 6 of "Anatomy of the libvirt virtualization library" by M. Tim Jones, repaired, and in Python 3."""

import libvirt

conn = libvirt.open("qemu:///system")

for id in conn.listDomainsID():
    dom = conn.lookupByID(id)
    print(f"Dom {dom.name()}  State {dom.info()[0]}")
    dom.suspend()
    print(f"Dom {dom.name()}  State {dom.info()[0]} (after suspend)")
    dom.resume()
    print(f"Dom {dom.name()}  State {dom.info()[0]} (after resume)")
    dom.destroy()
