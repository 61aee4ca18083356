# What an operator is told of a Dunlin cluster: rules for Prometheus, tried out in tests/package/alerts.yaml.
# One scrape job is one cluster, whose controllers are its targets; docs/monitoring.md has its settings. Limits
# are those of `dunlin doctor`.
groups:
  - name: dunlin
    rules:
      # A target that is down has no metrics that show it as a controller. It is one if it had them within a day, if this alert was
      # about it within a day, which keeps the alert for as long as it is down, or if its job is named `dunlin`.
      - alert: DunlinControllerDown
        expr: >-
          up == 0 and on (job, instance) (
            count_over_time(dunlin_raft_term[1d])
            or count_over_time(ALERTS{alertname="DunlinControllerDown"}[1d])
            or up{job="dunlin"}
          )
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} of {{ $labels.job }} does not answer'
          description: A cluster works as long as a majority of its controllers does. Start it, or replace it.
      # The second half is for a cluster of which no controller answers.
      - alert: DunlinNoLeader
        expr: >-
          max by (job) (dunlin_raft_leads) == 0
          or (count by (job) (ALERTS{alertname="DunlinControllerDown"}) unless on (job) dunlin_raft_leads)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Cluster {{ $labels.job }} has no leader, so nothing can be changed
          description: VMs keep running. Start enough controllers for a majority, then look at `dunlin controller list`.
      - alert: DunlinControllerBehind
        expr: max by (job, controller) (dunlin_raft_behind_entries) > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Controller {{ $labels.controller }} of {{ $labels.job }} is {{ $value }} entries behind the leader
          description: It cannot replace another one until it has caught up. Look at its disk and its network.
      - alert: DunlinLeaderChanges
        expr: max by (job) (increase(dunlin_raft_leader_changes_total[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: The leader of {{ $labels.job }} changes again and again
          description: Mostly a slow disk, a network that loses packets, or a machine without free CPU time.
      - alert: DunlinDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(dunlin_raft_fsync_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a sync
          description: Every change of the cluster waits for the disks of a majority of the controllers.
      - alert: DunlinDiskHangs
        expr: dunlin_raft_disk_hangs_seconds > 5
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.instance }} has finished nothing for {{ $value }} s
          description: Look into the kernel log of the machine, and replace the controller if the disk is broken.
      - alert: DunlinDiskFull
        expr: dunlin_disk_free_bytes < 1024 * 1024 * 1024
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has {{ $value | humanize1024 }}B left for its data'
          description: Make room before it is full. Images need the most, and `dunlin image list` shows their sizes.
      - alert: DunlinPoolFull
        expr: max by (job, pool) (dunlin_pool_free_bytes / dunlin_pool_size_bytes) < 0.15
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Only {{ $value | humanizePercentage }} of storage pool {{ $labels.pool }} of {{ $labels.job }} are free
          description: VMs halt when it is full. `dunlin pool show` tells what is promised of it.
      - alert: DunlinOverloaded
        expr: sum by (job, instance, what) (rate(dunlin_api_shed_total[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} refuses requests because it has too many'
          description: Find the client that sends them, in the audit log or the metric dunlin_api_calls_total.
      - alert: DunlinHostDown
        expr: max by (job) (dunlin_objects{kind="Host",phase="Down"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: '{{ $value }} hosts of {{ $labels.job }} are down'
          description: Their agents have no session. VMs may still run there. `dunlin doctor` names the hosts.
      - alert: DunlinVmFailed
        expr: max by (job) (dunlin_objects{kind="Vm",phase="Failed"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} VMs of {{ $labels.job }} have failed'
          description: '`dunlin vm list` names them, and `dunlin explain vm NAME` says why.'
      - alert: DunlinVmWaits
        expr: max by (job) (dunlin_objects{kind="Vm",phase="Pending"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} VMs of {{ $labels.job }} find no host'
          description: '`dunlin explain vm NAME` says what each host lacks.'
      - alert: DunlinVmUnprotected
        expr: max by (job) (dunlin_ha_vms{condition="Unprotected"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} highly available VMs of {{ $labels.job }} would not be restarted'
          description: '`dunlin ha forecast` says why.'
      - alert: DunlinFencingHeld
        expr: max by (job) (dunlin_ha_held) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Most hosts of {{ $labels.job }} are silent, so no VM is restarted
          description: Check the network. If hosts are really off, say so with `dunlin host confirm-off`.
      - alert: DunlinBmcUnusable
        expr: max by (job) (dunlin_ha_unusable_bmcs) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} hosts of {{ $labels.job }} could not be fenced'
          description: '`dunlin doctor` names them, with the error of each BMC.'
      - alert: DunlinAgentAlone
        expr: dunlin_agent_session == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The agent at {{ $labels.instance }} reaches no leader
          description: Its VMs keep running. Its log says which controllers it has tried, and why it got no session.
      - alert: DunlinCertificateLate
        expr: dunlin_agent_certificate_expires_timestamp_seconds - time() < 3 * 24 * 3600
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The certificate of the agent at {{ $labels.instance }} ends in {{ $value | humanizeDuration }}
          description: Agents renew it after half of its time. After its end the host needs a new token.
