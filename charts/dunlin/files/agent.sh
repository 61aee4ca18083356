# Makes a node a host. The agent is put on the node itself, as a service of its systemd, because VMs end with
# the pod that they are started in: so they outlive this pod, and upgrades of it.
#
# HOST is where the node's files are, NODE and ADDRESS are its name and address. CONTROLLERS has lines for its
# /etc/hosts, which cannot ask the DNS of Kubernetes. The token is in /join/NODE, and is needed once. Options
# of the agent are arguments.
set -eu
# Exists from a change until the agent has it. A variable would be lost in a pipeline, and with a pod that ends in between.
changed=$HOST/etc/dunlin/agent.changed

# update FILE [MODE]: replaces a file of the node by standard input, if it differs.
update() {
    # There may be a token in it, and others on the node are quick.
    (umask 077 && cat >"$HOST$1.new")
    chmod "${2:-644}" "$HOST$1.new"
    if cmp -s "$HOST$1.new" "$HOST$1"; then
        rm "$HOST$1.new"
    else
        : >"$changed"
        mv "$HOST$1.new" "$HOST$1"
    fi
}

on_node() { chroot "$HOST" "$@"; }

mkdir -p "$HOST/etc/dunlin" "$HOST/usr/local/bin"
# Other lines stay. It is written in place, because it may be mounted.
others=$(grep -v '# dunlin$' "$HOST/etc/hosts" || true)
printf '%s\n' "$others" "$CONTROLLERS" >"$HOST/etc/hosts"
update /usr/local/bin/dunlin 755 </usr/bin/dunlin
for unit in dunlin-agent dunlin-guests dunlin-lease dunlin-machines; do
    update "/etc/systemd/system/$unit.service" <"/usr/share/dunlin/$unit.service"
done
{
    first=$(printf '%s\n' "$CONTROLLERS" | awk '{ printf " --controller %s:7400", $2 }')
    printf 'DUNLIN_AGENT="%s"\n' "--name $NODE --address $ADDRESS$first $*"
    [ ! -e "/join/$NODE" ] || printf 'DUNLIN_TOKEN=%s\n' "$(cat "/join/$NODE")"
} | update /etc/dunlin/agent.env 600
on_node systemctl daemon-reload
on_node systemctl enable dunlin-agent
[ ! -e "$changed" ] || on_node systemctl try-restart dunlin-lease
[ ! -e "$changed" ] || on_node systemctl restart dunlin-agent
rm -f "$changed"
on_node systemctl start dunlin-agent
exec chroot "$HOST" journalctl --follow --lines 20 --unit dunlin-agent
