- hosts: localhost
  gather_facts: false
  tasks:
    - community.libvirt.virt_net:
        uri: "{{ uri }}"
        command: define
        name: office
        xml: <network><name>office</name><forward mode="nat"/><ip address="10.76.0.1" prefix="24"/></network>
    - community.libvirt.virt_net: { uri: "{{ uri }}", name: office, state: active }
    - community.libvirt.virt_pool: { uri: "{{ uri }}", name: default, state: active }
    - community.libvirt.virt: { uri: "{{ uri }}", command: define, xml: "{{ lookup('file', file) }}" }
    - community.libvirt.virt: { uri: "{{ uri }}", name: managed, state: running, autostart: true }
