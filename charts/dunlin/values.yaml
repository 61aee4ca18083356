# Settings of the chart. values.schema.json says what each may be, and docs/install.md how to install it.

image:
  # Where the image of `make image` was pushed to.
  repository: dunlin
  # The release of the chart, if empty.
  tag: ''
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Name of the cluster. It cannot be changed later.
cluster: dunlin

controllers:
  # 1, 3 or 5. It cannot be changed later either: see "add a controller" in docs/controllers.md.
  count: 3
  # Secret with the identities of several controllers, as `dunlin ca init` makes them.
  bundleSecret: dunlin-bundle
  storage:
    size: 10Gi
    # The default class of Kubernetes, if empty. Syncs must take less than 50 ms.
    className: ''
  # More options of `dunlin controller`, such as --oidc-issuer.
  options: []
  resources:
    requests: { cpu: 250m, memory: 256Mi }
  nodeSelector: {}
  tolerations: []

service:
  # How clients reach the API: ClusterIP, NodePort or LoadBalancer.
  type: ClusterIP
  annotations: {}

agents:
  # Makes nodes hosts for VMs: puts the agent on them as a service of systemd. Pods of it are privileged.
  enabled: false
  # Secret with a one-time token for each node, under the node's name.
  tokenSecret: dunlin-join
  # Options of `dunlin agent`.
  options: ['--driver', 'qemu', '--network', 'default=user']
  # The nodes with a hypervisor.
  nodeSelector: {}
  tolerations: []
