# The tasks that set up the project `tenant` from nothing.
- module_defaults:
    group/dunlin.cluster.all: {project: "{{ tenant }}"}
  block:
    - dunlin.cluster.object: {kind: Project, name: "{{ tenant }}", spec: {quota: {vms: 3}}}
    - dunlin.cluster.object: {kind: User, name: "{{ tenant }}", password: "{{ password }}"}
    - dunlin.cluster.object: {kind: Binding, name: "{{ tenant }}", spec: {role: operator, users: ["{{ tenant }}"]}}
    - dunlin.cluster.object: {kind: api-token, name: ci, secret: "{{ tokens[tenant] }}", spec: {user: "{{ tenant }}", ttl_s: 3600}}
    - dunlin.cluster.object: {kind: SecurityGroup, name: web, spec: {rules: [{protocol: tcp, ports: "443, 80"}]}}
    - dunlin.cluster.object: {kind: Volume, name: data, spec: {pool: nas, size_mib: 8}}
    - dunlin.cluster.image: {name: "{{ tenant }}", source: "{{ image }}"}
    - dunlin.cluster.vm:
        name: web
        state: running
        driver: "{{ driver }}"
        mem_mib: 128
        labels: {tier: 1}
        disks:
          - {name: vda, source: {image: "{{ tenant }}"}, pool: nas}
          - {name: data, source: {volume: data}}
        nics: [{network: {network: default}, groups: [web]}]
        cloud_init: {user_data: "#cloud-config\npassword: {{ password }}\n"}
        wait_for_address: true
    - dunlin.cluster.snapshot: {vm: web, name: first}
    - dunlin.cluster.backup: {vm: web, name: "{{ tenant }}-first", pool: nas}
