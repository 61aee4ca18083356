apiVersion: v2
name: dunlin
description: Virtual machines and containers on a cluster of hosts
type: application
version: 0.6.0
# The release of Dunlin, and the tag of its image.
appVersion: 0.6.0
kubeVersion: '>=1.27.0-0'
