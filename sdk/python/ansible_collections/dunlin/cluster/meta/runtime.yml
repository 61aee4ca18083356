requires_ansible: ">=2.14"
action_groups:
  all: [backup, host, image, object, object_info, snapshot, vm]
