# promtool test rules deploy/alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  # Nothing is wrong, for longer than any alert waits. One member restarts.
  - interval: 1m
    input_series:
      - {series: 'up{job="chainmail", instance="m1"}', values: "1x20 0 0 1x100"}
      - {series: 'chainmail_raft_leader{job="chainmail", instance="m1"}', values: "1x20 _ _ 0x100"}
      - {series: 'chainmail_raft_leader{job="chainmail", instance="m2"}', values: "0x20 1x102"}
      - {series: 'chainmail_members_down{job="chainmail", instance="m2"}', values: "0x20 1 0x101"}
      - {series: 'chainmail_backup_last_success_timestamp_seconds{job="chainmail", instance="m2"}', values: "0x5 300+60x117"}
      - {series: 'chainmail_backup_interval_seconds{job="chainmail", instance="m2"}', values: "60x123"}
      - {series: 'chainmail_backup_failing{job="chainmail", instance="m2"}', values: "0x20 1 0x101"}
      - {series: 'chainmail_members_lost_total{job="chainmail", instance="m2"}', values: "0x20 1x102"}
      - {series: 'chainmail_members_refilling{job="chainmail", instance="m2"}', values: "0x20 1x5 0x97"}
      - {series: 'chainmail_ring_missing_members{job="chainmail", instance="m2"}', values: "0x122"}
      - {series: 'chainmail_change_stage{job="chainmail", instance="m2"}', values: "0x60 1x20 2x20 0x22"}
      - {series: 'chainmail_placement_version{job="chainmail", instance="m2"}', values: "1x60 2x20 3x20 4x22"}
      - {series: 'chainmail_requests_total{job="chainmail", instance="m2", outcome="ok"}', values: "0+1000x122"}
      - {series: 'chainmail_requests_total{job="chainmail", instance="m2", outcome="unavailable"}', values: "0+1x122"}
      - {series: 'chainmail_handler_panics_total{job="chainmail", instance="m2"}', values: "3x122"}
      - {series: 'chainmail_refused_messages_total{job="chainmail", instance="m2", limit="queue"}', values: "3x122"}
      - {series: 'chainmail_memory_saving{job="chainmail", instance="m2"}', values: "0x122"}
      - {series: 'chainmail_store_write_seconds_total{job="chainmail", instance="m2"}', values: "0+1x122"}
      - {series: 'chainmail_store_writes_total{job="chainmail", instance="m2"}', values: "0+1000x122"}
      - {series: 'chainmail_certificate_expires_seconds{job="chainmail", instance="m2"}', values: "8000000-60x122"}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[2h])
        eval_time: 2h
        exp_samples: []

  - interval: 1m
    input_series:
      - {series: 'up{job="chainmail", instance="m1"}', values: "1x9 0x60"}
    alert_rule_test:
      - {alertname: ChainmailNoMetrics, eval_time: 10m}
      - alertname: ChainmailNoMetrics
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail, instance: m1}
            exp_annotations:
              summary: "m1 does not answer Prometheus"
              runbook: docs/operate/alerts.md#chainmailnometrics
  # The members of one cluster refuse connections, and those of another leave service discovery. A third loses one.
  - interval: 1m
    input_series:
      - {series: 'up{job="chainmail-refuses", instance="m1"}', values: "1x9 0x1600"}
      - {series: 'chainmail_raft_leader{job="chainmail-refuses", instance="m1"}', values: "1x9 stale"}
      - {series: 'up{job="chainmail-leaves", instance="m1"}', values: "1x9 stale"}
      - {series: 'chainmail_raft_leader{job="chainmail-leaves", instance="m1"}', values: "1x9 stale"}
      - {series: 'up{job="chainmail", instance="m1"}', values: "1x9 0x1600"}
      - {series: 'chainmail_raft_leader{job="chainmail", instance="m2"}', values: "1x1610"}
    alert_rule_test:
      - {alertname: ChainmailClusterDown, eval_time: 11m}
      - alertname: ChainmailClusterDown
        eval_time: 13m
        exp_alerts:
          - &refuses
            exp_labels: {severity: critical, job: chainmail-refuses}
            exp_annotations:
              summary: "No member of chainmail-refuses answers Prometheus"
              runbook: docs/operate/alerts.md#chainmailclusterdown
          - exp_labels: {severity: critical, job: chainmail-leaves}
            exp_annotations:
              summary: "No member of chainmail-leaves answers Prometheus"
              runbook: docs/operate/alerts.md#chainmailclusterdown
      - {alertname: ChainmailClusterDown, eval_time: 25h, exp_alerts: [*refuses]}
  - interval: 1m
    input_series:
      - {series: 'chainmail_raft_leader{job="chainmail", instance="m1"}', values: "1x9 0x60"}
      - {series: 'chainmail_raft_leader{job="chainmail", instance="m2"}', values: "0x60"}
    alert_rule_test:
      - {alertname: ChainmailNoLeader, eval_time: 10m}
      - alertname: ChainmailNoLeader
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: chainmail}
            exp_annotations:
              summary: "The Raft log of chainmail has no leader"
              runbook: docs/operate/alerts.md#chainmailnoleader
  - interval: 1m
    input_series:
      - {series: 'chainmail_members_down{job="chainmail", instance="m1"}', values: "0x9 1x60"}
      - {series: 'chainmail_members_down{job="chainmail", instance="m2"}', values: "0x60"}
    alert_rule_test:
      - {alertname: ChainmailMemberDown, eval_time: 10m}
      - alertname: ChainmailMemberDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail}
            exp_annotations:
              summary: "Members of chainmail are down: 1"
              runbook: docs/operate/alerts.md#chainmailmemberdown
  - interval: 1m
    input_series:
      - {series: 'chainmail_members_lost_total{job="chainmail", instance="m1"}', values: "0x60 0+1x60"}
    alert_rule_test:
      - {alertname: ChainmailMembersLost, eval_time: 61m}
      - alertname: ChainmailMembersLost
        eval_time: 120m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail}
            exp_annotations:
              summary: "Members of chainmail were lost 59 times in an hour"
              runbook: docs/operate/alerts.md#chainmailmemberslost
  - interval: 1m
    input_series:
      - {series: 'chainmail_ring_missing_members{job="chainmail", instance="m1"}', values: "0x9 1x60"}
    alert_rule_test:
      - {alertname: ChainmailTooFewMembers, eval_time: 19m}
      - alertname: ChainmailTooFewMembers
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, job: chainmail}
            exp_annotations:
              summary: "The ring of chainmail has too few members for all replicas; missing: 1"
              runbook: docs/operate/alerts.md#chainmailtoofewmembers
  - interval: 1m
    input_series:
      - {series: 'chainmail_members_refilling{job="chainmail", instance="m1"}', values: "0x9 1x60"}
    alert_rule_test:
      - {alertname: ChainmailRefilling, eval_time: 39m}
      - alertname: ChainmailRefilling
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail}
            exp_annotations:
              summary: "Members of chainmail still fetch the copies that they lost: 1"
              runbook: docs/operate/alerts.md#chainmailrefilling
  - interval: 1m
    input_series:
      - {series: 'chainmail_change_stage{job="chainmail", instance="m1"}', values: "0x9 1x90"}
      - {series: 'chainmail_placement_version{job="chainmail", instance="m1"}', values: "1x9 2x90"}
    alert_rule_test:
      - {alertname: ChainmailChangeStuck, eval_time: 39m}
      - alertname: ChainmailChangeStuck
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail}
            exp_annotations:
              summary: "The change of members of chainmail has made no progress for 30 minutes"
              runbook: docs/operate/alerts.md#chainmailchangestuck
  - interval: 1m
    input_series:
      - {series: 'chainmail_requests_total{job="chainmail", instance="m1", outcome="ok"}', values: "0+95x60"}
      - {series: 'chainmail_requests_total{job="chainmail", instance="m1", outcome="unavailable"}', values: "0x9 0+5x60"}
    alert_rule_test:
      - {alertname: ChainmailCallsFail, eval_time: 9m}
      - alertname: ChainmailCallsFail
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: chainmail}
            exp_annotations:
              summary: "5% of the calls of chainmail fail"
              runbook: docs/operate/alerts.md#chainmailcallsfail
  - interval: 1m
    input_series:
      - {series: 'chainmail_handler_panics_total{job="chainmail", instance="m1"}', values: "0x9 1x60"}
    alert_rule_test:
      - {alertname: ChainmailHandlerPanics, eval_time: 9m}
      - alertname: ChainmailHandlerPanics
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail, instance: m1}
            exp_annotations:
              summary: "Handlers of actors panic on m1"
              runbook: docs/operate/alerts.md#chainmailhandlerpanics
  - interval: 1m
    input_series:
      - {series: 'chainmail_refused_messages_total{job="chainmail", instance="m1", limit="queue"}', values: "0x9 0+1x60"}
    alert_rule_test:
      - {alertname: ChainmailLimitReached, eval_time: 15m}
      - alertname: ChainmailLimitReached
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail, instance: m1, limit: queue}
            exp_annotations:
              summary: "m1 refuses messages: queue"
              runbook: docs/operate/alerts.md#chainmaillimitreached
  - interval: 1m
    input_series:
      - {series: 'chainmail_memory_saving{job="chainmail", instance="m1"}', values: "0x9 1x60"}
    alert_rule_test:
      - {alertname: ChainmailMemoryShort, eval_time: 10m}
      - alertname: ChainmailMemoryShort
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: chainmail, instance: m1}
            exp_annotations:
              summary: "m1 refuses new calls, because its memory is nearly full"
              runbook: docs/operate/alerts.md#chainmailmemoryshort
  - interval: 1m
    input_series: # m1 fills up after 20 minutes; m2 has no disk
      - {series: 'chainmail_disk_free_bytes{job="chainmail", instance="m1"}', values: "500x20 500-10x45"}
      - {series: 'chainmail_disk_reserve_bytes{job="chainmail", instance="m1"}', values: "100x70"}
      - {series: 'chainmail_disk_capacity_bytes{job="chainmail", instance="m1"}', values: "1000x70"}
      - {series: 'chainmail_disk_free_bytes{job="chainmail", instance="m2"}', values: "0x70"}
      - {series: 'chainmail_disk_reserve_bytes{job="chainmail", instance="m2"}', values: "0x70"}
      - {series: 'chainmail_disk_capacity_bytes{job="chainmail", instance="m2"}', values: "0x70"}
    alert_rule_test:
      - {alertname: ChainmailDiskFillsUp, eval_time: 20m}
      - alertname: ChainmailDiskFillsUp
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail, instance: m1}
            exp_annotations:
              summary: "The disk of m1 will soon be full"
              runbook: docs/operate/alerts.md#chainmaildiskfillsup
      - {alertname: ChainmailDiskFull, eval_time: 60m}
      - alertname: ChainmailDiskFull
        eval_time: 65m
        exp_alerts:
          - exp_labels: {severity: critical, job: chainmail, instance: m1}
            exp_annotations:
              summary: "m1 stores no new data, because its disk is full"
              runbook: docs/operate/alerts.md#chainmaildiskfull
  - interval: 1m
    input_series:
      - {series: 'chainmail_store_write_seconds_total{job="chainmail", instance="m1"}', values: "0+30x60"}
      - {series: 'chainmail_store_writes_total{job="chainmail", instance="m1"}', values: "0+60x60"}
    alert_rule_test:
      - {alertname: ChainmailStoreSlow, eval_time: 9m}
      - alertname: ChainmailStoreSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail, instance: m1}
            exp_annotations:
              summary: "A write to the store of m1 takes 500ms"
              runbook: docs/operate/alerts.md#chainmailstoreslow
  - interval: 1m
    input_series:
      - {series: 'chainmail_clock_seconds{job="chainmail", instance="m1"}', values: "3+60x20"}
      - {series: 'chainmail_clock_seconds{job="chainmail", instance="m2"}', values: "0+60x9 570+60x10"}
    alert_rule_test:
      - {alertname: ChainmailClockDrifts, eval_time: 14m}
      - alertname: ChainmailClockDrifts
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail, instance: m2}
            exp_annotations:
              summary: "The clock of m2 differs from that of Prometheus by 30s"
              runbook: docs/operate/alerts.md#chainmailclockdrifts
  - interval: 1m
    input_series:
      - {series: 'chainmail_clock_seconds{job="chainmail", instance="m1"}', values: "-30+60x20"}
      - {series: 'chainmail_clock_offset_seconds{job="chainmail", instance="m1"}', values: "-30x20"}
    alert_rule_test:
      - {alertname: ChainmailClockDrifts, eval_time: 15m}
      - alertname: ChainmailClockWrong
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail, instance: m1}
            exp_annotations:
              summary: "The clock of m1 differs from the cluster time by 30s"
              runbook: docs/operate/alerts.md#chainmailclockwrong
  - interval: 1m
    input_series:
      - {series: 'chainmail_removals_suspended{job="chainmail", instance="m1"}', values: "1x1500"}
    alert_rule_test:
      - {alertname: ChainmailRemovalsSuspended, eval_time: 23h}
      - alertname: ChainmailRemovalsSuspended
        eval_time: 24h
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail}
            exp_annotations:
              summary: "Automatic removals in chainmail have been suspended for a day"
              runbook: docs/operate/alerts.md#chainmailremovalssuspended
  - interval: 1m
    input_series:
      - {series: 'chainmail_certificate_expires_seconds{job="chainmail", instance="m1"}', values: "605400-60x60"}
    alert_rule_test:
      - {alertname: ChainmailCertificateExpires, eval_time: 10m}
      - alertname: ChainmailCertificateExpires
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: chainmail, instance: m1}
            exp_annotations:
              summary: "The certificate of m1 expires in 6d 23h 58m 0s"
              runbook: docs/operate/alerts.md#chainmailcertificateexpires
  - interval: 1m
    input_series:
      - {series: 'chainmail_dead_letters{job="chainmail", instance="m1"}', values: "1x60"}
    alert_rule_test:
      - {alertname: ChainmailDeadLetters, eval_time: 4m}
      - alertname: ChainmailDeadLetters
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail}
            exp_annotations:
              summary: "Durable messages or reminders have failed permanently"
              runbook: docs/operate/alerts.md#chainmaildeadletters
  - interval: 1m
    input_series:
      - {series: 'chainmail_message_wait_seconds{job="chainmail", instance="m1"}', values: "400x60"}
    alert_rule_test:
      - {alertname: ChainmailMessagesWait, eval_time: 4m}
      - alertname: ChainmailMessagesWait
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail, instance: m1}
            exp_annotations:
              summary: "A durable message on m1 has waited for more than 5 minutes"
              runbook: docs/operate/alerts.md#chainmailmessageswait
  - interval: 1m
    input_series:
      - {series: 'chainmail_message_delivery_paused{job="chainmail", instance="m1"}', values: "1x60"}
    alert_rule_test:
      - {alertname: ChainmailDeliveryPaused, eval_time: 4m}
      - alertname: ChainmailDeliveryPaused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail}
            exp_annotations:
              summary: "Durable messages and calls with an idempotency key are paused"
              runbook: docs/operate/alerts.md#chainmaildeliverypaused
  - interval: 1m
    input_series:
      - {series: 'chainmail_workflow_events_total{job="chainmail", instance="m1", type="checkout", event="paused"}', values: "0x5 1x55"}
    alert_rule_test:
      - {alertname: ChainmailWorkflowsPaused, eval_time: 4m}
      - alertname: ChainmailWorkflowsPaused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail, type: checkout}
            exp_annotations:
              summary: "Runs of the workflow checkout are paused"
              runbook: docs/operate/alerts.md#chainmailworkflowspaused
  - interval: 1m
    input_series:
      - {series: 'chainmail_workflow_events_total{job="chainmail", instance="m1", type="checkout", event="step_retried"}', values: "0+5x60"}
      - {series: 'chainmail_workflow_events_total{job="chainmail", instance="m1", type="checkout", event="step_succeeded"}', values: "0+1x60"}
    alert_rule_test:
      - {alertname: ChainmailWorkflowStepsFail, eval_time: 4m}
      - alertname: ChainmailWorkflowStepsFail
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail, type: checkout}
            exp_annotations:
              summary: "Most attempts of the steps of checkout fail"
              runbook: docs/operate/alerts.md#chainmailworkflowstepsfail
  - interval: 1m
    input_series:
      - {series: 'chainmail_change_held_back{job="chainmail", instance="m1"}', values: "0x9"}
      - {series: 'chainmail_change_held_back{job="chainmail", instance="m1", check="disk m2"}', values: "_x10 1x60"}
      - {series: 'chainmail_members_store_missing{job="chainmail", instance="m1"}', values: "0x9 2x60"}
    alert_rule_test:
      - {alertname: ChainmailChangeHeldBack, eval_time: 10m}
      - alertname: ChainmailChangeHeldBack
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: chainmail, check: disk m2}
            exp_annotations:
              summary: "An automatic removal or return of members of chainmail is held back by the check: disk m2"
              runbook: docs/operate/alerts.md#chainmailchangeheldback
      - {alertname: ChainmailStoreMissing, eval_time: 10m}
      - alertname: ChainmailStoreMissing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: chainmail}
            exp_annotations:
              summary: "Members of chainmail have started without their stores: 2"
              runbook: docs/operate/alerts.md#chainmailstoremissing
  # m1 makes a backup in each of 20 minutes and dies. m2 takes over, and fails. The job "other" makes none.
  - interval: 1m
    input_series:
      - {series: 'chainmail_raft_leader{job="chainmail", instance="m2"}', values: "0x20 1x70"}
      - {series: 'chainmail_backup_damaged{job="chainmail", instance="m2"}', values: "0x80 1x10"}
      - {series: 'chainmail_raft_leader{job="other", instance="m1"}', values: "1x90"}
      - {series: 'chainmail_backup_last_success_timestamp_seconds{job="chainmail", instance="m1"}', values: "0+60x20 stale"}
      - {series: 'chainmail_backup_last_success_timestamp_seconds{job="chainmail", instance="m2"}', values: "0+60x20 1200x70"}
      - {series: 'chainmail_backup_interval_seconds{job="chainmail", instance="m2"}', values: "60x90"}
      - {series: 'chainmail_backup_failing{job="chainmail", instance="m2"}', values: "0x20 1x70"}
    alert_rule_test:
      - {alertname: ChainmailBackupOverdue, eval_time: 38m}
      - alertname: ChainmailBackupOverdue
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: critical, job: chainmail}
            exp_annotations:
              summary: "chainmail has missed three backups, or has none"
              runbook: docs/operate/alerts.md#chainmailbackupoverdue
      - {alertname: ChainmailBackupFails, eval_time: 50m}
      - alertname: ChainmailBackupFails
        eval_time: 52m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail}
            exp_annotations:
              summary: "chainmail cannot save backups, or cannot delete the expired ones"
              runbook: docs/operate/alerts.md#chainmailbackupfails
      - {alertname: ChainmailBackupDamaged, eval_time: 80m}
      - alertname: ChainmailBackupDamaged
        eval_time: 82m
        exp_alerts:
          - exp_labels: {severity: warning, job: chainmail}
            exp_annotations:
              summary: "A backup of chainmail was damaged or deleted"
              runbook: docs/operate/alerts.md#chainmailbackupdamaged
      - {alertname: ChainmailNoBackups, eval_time: 59m}
      - alertname: ChainmailNoBackups
        eval_time: 61m
        exp_alerts:
          - exp_labels: {severity: warning, job: other}
            exp_annotations:
              summary: "other has no scheduled backups"
              runbook: docs/operate/alerts.md#chainmailnobackups
