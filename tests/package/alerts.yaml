# Cases for the alert rules, run by promtool: what is measured in a cluster, and what its operator is told.
# `0+10x5` is a series that begins at 0 and grows by 10 five times; `_` is a sample that is missing.
rule_files: [../../charts/prometheus/alerts.yaml]
evaluation_interval: 1m

tests:
  - name: nothing is said of a cluster that is well
    interval: 1m
    input_series:
      - { series: 'up{job="lab", instance="c1"}', values: '1x60' }
      - { series: 'dunlin_raft_term{job="lab", instance="c1"}', values: '1x60' }
      - { series: 'dunlin_raft_leads{job="lab", instance="c1"}', values: '1x60' }
      - { series: 'dunlin_raft_leads{job="lab", instance="c2"}', values: '0x60' }
      - { series: 'dunlin_raft_behind_entries{job="lab", instance="c1", controller="2"}', values: '3x60' }
      - { series: 'dunlin_raft_leader_changes_total{job="lab", instance="c1"}', values: '1x60' }
      - { series: 'dunlin_raft_disk_hangs_seconds{job="lab", instance="c1"}', values: '0x60' }
      - { series: 'dunlin_raft_fsync_seconds_bucket{job="lab", instance="c1", le="0.01"}', values: '0+100x60' }
      - { series: 'dunlin_raft_fsync_seconds_bucket{job="lab", instance="c1", le="+Inf"}', values: '0+100x60' }
      - { series: 'dunlin_disk_free_bytes{job="lab", instance="c1"}', values: '50000000000x60' }
      - { series: 'dunlin_pool_size_bytes{job="lab", instance="c1", pool="share"}', values: '1000x60' }
      - { series: 'dunlin_pool_free_bytes{job="lab", instance="c1", pool="share"}', values: '200x60' }
      - { series: 'dunlin_pool_size_bytes{job="lab", instance="c1", pool="san"}', values: '1000x60' }
      - { series: 'dunlin_api_shed_total{job="lab", instance="c1", what="call"}', values: '7x60' }
      - { series: 'dunlin_objects{job="lab", instance="c1", kind="Host", phase="Up"}', values: '3x60' }
      - { series: 'dunlin_objects{job="lab", instance="c1", kind="Vm", phase="Running"}', values: '9x60' }
      - { series: 'dunlin_agent_session{job="hosts", instance="h1"}', values: '1x60' }
      - { series: 'dunlin_agent_certificate_expires_timestamp_seconds{job="hosts", instance="h1"}', values: '1209600x60' }
    alert_rule_test:
      - { eval_time: 1h, alertname: DunlinNoLeader }
      - { eval_time: 1h, alertname: DunlinControllerDown }
      - { eval_time: 1h, alertname: DunlinControllerBehind }
      - { eval_time: 1h, alertname: DunlinLeaderChanges }
      - { eval_time: 1h, alertname: DunlinDiskSlow }
      - { eval_time: 1h, alertname: DunlinDiskHangs }
      - { eval_time: 1h, alertname: DunlinDiskFull }
      - { eval_time: 1h, alertname: DunlinPoolFull }
      - { eval_time: 1h, alertname: DunlinOverloaded }
      - { eval_time: 1h, alertname: DunlinHostDown }
      - { eval_time: 1h, alertname: DunlinVmFailed }
      - { eval_time: 1h, alertname: DunlinVmWaits }
      - { eval_time: 1h, alertname: DunlinAgentAlone }
      - { eval_time: 1h, alertname: DunlinCertificateLate }

  - name: everything that can be wrong is told
    interval: 1m
    input_series:
      - { series: 'up{job="lab", instance="c1"}', values: '1x10 0x50' }
      - { series: 'dunlin_raft_term{job="lab", instance="c1"}', values: '1x10 _x50' }
      - { series: 'up{job="other", instance="web"}', values: '0x60' }
      - { series: 'dunlin_raft_leads{job="lab", instance="c2"}', values: '0x60' }
      - { series: 'dunlin_raft_behind_entries{job="lab", instance="c2", controller="1"}', values: '5000x60' }
      - { series: 'dunlin_raft_leader_changes_total{job="lab", instance="c2"}', values: '0+1x60' }
      - { series: 'dunlin_raft_disk_hangs_seconds{job="lab", instance="c2"}', values: '9x60' }
      - { series: 'dunlin_raft_fsync_seconds_bucket{job="lab", instance="c2", le="0.01"}', values: '0x60' }
      - { series: 'dunlin_raft_fsync_seconds_bucket{job="lab", instance="c2", le="0.1"}', values: '0+100x60' }
      - { series: 'dunlin_raft_fsync_seconds_bucket{job="lab", instance="c2", le="+Inf"}', values: '0+100x60' }
      - { series: 'dunlin_disk_free_bytes{job="lab", instance="c2"}', values: '536870912x60' }
      - { series: 'dunlin_pool_size_bytes{job="lab", instance="c2", pool="share"}', values: '1000x60' }
      - { series: 'dunlin_pool_free_bytes{job="lab", instance="c2", pool="share"}', values: '100x60' }
      - { series: 'dunlin_api_shed_total{job="lab", instance="c2", what="call"}', values: '0+60x60' }
      - { series: 'dunlin_objects{job="lab", instance="c2", kind="Host", phase="Down"}', values: '2x60' }
      - { series: 'dunlin_objects{job="lab", instance="c2", kind="Vm", phase="Failed"}', values: '1x60' }
      - { series: 'dunlin_objects{job="lab", instance="c2", kind="Vm", phase="Pending"}', values: '1x60' }
      - { series: 'dunlin_agent_session{job="hosts", instance="h1"}', values: '0x60' }
      - { series: 'dunlin_agent_certificate_expires_timestamp_seconds{job="hosts", instance="h1"}', values: '90000x70' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 62m
        exp_samples:
          - { labels: '{alertname="DunlinNoLeader"}', value: 1 }
          - { labels: '{alertname="DunlinControllerDown"}', value: 1 }
          - { labels: '{alertname="DunlinControllerBehind"}', value: 1 }
          - { labels: '{alertname="DunlinLeaderChanges"}', value: 1 }
          - { labels: '{alertname="DunlinDiskSlow"}', value: 1 }
          - { labels: '{alertname="DunlinDiskHangs"}', value: 1 }
          - { labels: '{alertname="DunlinDiskFull"}', value: 1 }
          - { labels: '{alertname="DunlinPoolFull"}', value: 1 }
          - { labels: '{alertname="DunlinOverloaded"}', value: 1 }
          - { labels: '{alertname="DunlinHostDown"}', value: 1 }
          - { labels: '{alertname="DunlinVmFailed"}', value: 1 }
          - { labels: '{alertname="DunlinVmWaits"}', value: 1 }
          - { labels: '{alertname="DunlinAgentAlone"}', value: 1 }
          - { labels: '{alertname="DunlinCertificateLate"}', value: 1 }
    alert_rule_test:
      - eval_time: 30m
        alertname: DunlinDiskSlow
        exp_alerts:
          - exp_labels: { severity: warning, job: lab, instance: c2 }
            exp_annotations:
              summary: The disk of c2 takes 99.1ms for a sync
              description: Every change of the cluster waits for the disks of a majority of the controllers.
      - eval_time: 30m
        alertname: DunlinDiskFull
        exp_alerts:
          - exp_labels: { severity: warning, job: lab, instance: c2 }
            exp_annotations:
              summary: c2 has 512MiB left for its data
              description: Make room before it is full. Images need the most, and `dunlin image list` shows their sizes.
      - eval_time: 30m
        alertname: DunlinPoolFull
        exp_alerts:
          - exp_labels: { severity: warning, job: lab, pool: share }
            exp_annotations:
              summary: Only 10% of storage pool share of lab are free
              description: VMs halt when it is full. `dunlin pool show` tells what is promised of it.

  - name: a cluster that is wholly down is critical until it is back, however long that takes
    interval: 1m
    input_series:
      - { series: 'up{job="lab", instance="c1"}', values: '1x10 0x1590 1x10' }
      - { series: 'dunlin_raft_term{job="lab", instance="c1"}', values: '1x10 stale _x1590 1x10' }
      - { series: 'dunlin_raft_leads{job="lab", instance="c1"}', values: '1x10 stale _x1590 1x10' }
    promql_expr_test:
      - expr: &firing count by (alertname, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: &down
          - { labels: '{alertname="DunlinNoLeader", job="lab", severity="critical"}', value: 1 }
          - { labels: '{alertname="DunlinControllerDown", job="lab", severity="warning"}', value: 1 }
      - { expr: *firing, eval_time: 26h, exp_samples: *down }
      - { expr: *firing, eval_time: 26h48m, exp_samples: [] }

  - name: one controller that is down is a warning, and the job of the manual counts without any history
    interval: 1m
    input_series:
      - { series: 'up{job="lab", instance="c1"}', values: '1x10 0x10' }
      - { series: 'dunlin_raft_term{job="lab", instance="c1"}', values: '1x10 stale' }
      - { series: 'dunlin_raft_leads{job="lab", instance="c2"}', values: '1x20' }
      - { series: 'up{job="dunlin", instance="c1"}', values: '0x20' }
      - { series: 'up{job="other", instance="web"}', values: '0x20' }
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DunlinControllerDown", job="lab", severity="warning"}', value: 1 }
          - { labels: '{alertname="DunlinControllerDown", job="dunlin", severity="warning"}', value: 1 }
          - { labels: '{alertname="DunlinNoLeader", job="dunlin", severity="critical"}', value: 1 }

  - name: what keeps VMs from being restarted is reported
    interval: 1m
    input_series:
      - { series: 'dunlin_ha_vms{job="lab", instance="c1", condition="Protected"}', values: '9x20' }
      - { series: 'dunlin_ha_vms{job="lab", instance="c1", condition="Unprotected"}', values: '0 1x20' }
      - { series: 'dunlin_ha_held{job="lab", instance="c1"}', values: '0 1x20' }
      - { series: 'dunlin_ha_unusable_bmcs{job="lab", instance="c1"}', values: '0 1x20' }
    promql_expr_test:
      - { expr: *firing, eval_time: 3m, exp_samples: [] }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DunlinVmUnprotected", job="lab", severity="warning"}', value: 1 }
          - { labels: '{alertname="DunlinFencingHeld", job="lab", severity="critical"}', value: 1 }
          - { labels: '{alertname="DunlinBmcUnusable", job="lab", severity="warning"}', value: 1 }
