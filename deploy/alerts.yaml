# Rules for Prometheus. All members of a cluster have the same label `job`.
groups:
  - name: chainmail
    rules:
      - alert: ChainmailNoMetrics
        expr: up{job=~".*chainmail.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          runbook: docs/operate/alerts.md#chainmailnometrics
      # The other critical alerts need a member's metrics. A target that service discovery has dropped has no `up` either.
      - alert: ChainmailClusterDown
        expr: >-
          group by (job) (up{job=~".*chainmail.*"} == 0 or last_over_time(chainmail_raft_leader[1d]))
          unless group by (job) (chainmail_raft_leader)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No member of {{ $labels.job }} answers Prometheus"
          runbook: docs/operate/alerts.md#chainmailclusterdown
      - alert: ChainmailNoLeader
        expr: max by (job) (chainmail_raft_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The Raft log of {{ $labels.job }} has no leader"
          runbook: docs/operate/alerts.md#chainmailnoleader
      - alert: ChainmailMemberDown
        expr: max by (job) (chainmail_members_down) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Members of {{ $labels.job }} are down: {{ $value }}"
          runbook: docs/operate/alerts.md#chainmailmemberdown
      - alert: ChainmailChangeHeldBack
        expr: max by (job, check) (chainmail_change_held_back) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "An automatic removal or return of members of {{ $labels.job }} is held back by the check: {{ $labels.check }}"
          runbook: docs/operate/alerts.md#chainmailchangeheldback
      - alert: ChainmailStoreMissing
        expr: max by (job) (chainmail_members_store_missing) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Members of {{ $labels.job }} have started without their stores: {{ $value }}"
          runbook: docs/operate/alerts.md#chainmailstoremissing
      - alert: ChainmailMembersLost
        expr: max by (job) (increase(chainmail_members_lost_total[1h])) > 5
        labels: {severity: warning}
        annotations:
          summary: "Members of {{ $labels.job }} were lost {{ $value | humanize }} times in an hour"
          runbook: docs/operate/alerts.md#chainmailmemberslost
      - alert: ChainmailTooFewMembers
        expr: max by (job) (chainmail_ring_missing_members) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The ring of {{ $labels.job }} has too few members for all replicas; missing: {{ $value }}"
          runbook: docs/operate/alerts.md#chainmailtoofewmembers
      - alert: ChainmailRefilling
        expr: max by (job) (chainmail_members_refilling) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Members of {{ $labels.job }} still fetch the copies that they lost: {{ $value }}"
          runbook: docs/operate/alerts.md#chainmailrefilling
      - alert: ChainmailChangeStuck
        expr: max by (job) (chainmail_change_stage) > 0 and max by (job) (changes(chainmail_placement_version[30m])) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The change of members of {{ $labels.job }} has made no progress for 30 minutes"
          runbook: docs/operate/alerts.md#chainmailchangestuck
      - alert: ChainmailCallsFail
        expr: >-
          sum by (job) (rate(chainmail_requests_total{outcome=~"unavailable|unknown-outcome|overloaded"}[5m]))
          / sum by (job) (rate(chainmail_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls of {{ $labels.job }} fail"
          runbook: docs/operate/alerts.md#chainmailcallsfail
      - alert: ChainmailHandlerPanics
        expr: increase(chainmail_handler_panics_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Handlers of actors panic on {{ $labels.instance }}"
          runbook: docs/operate/alerts.md#chainmailhandlerpanics
      - alert: ChainmailLimitReached
        expr: sum by (job, instance, limit) (rate(chainmail_refused_messages_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses messages: {{ $labels.limit }}"
          runbook: docs/operate/alerts.md#chainmaillimitreached
      - alert: ChainmailMemoryShort
        expr: chainmail_memory_saving > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses new calls, because its memory is nearly full"
          runbook: docs/operate/alerts.md#chainmailmemoryshort
      - alert: ChainmailDiskFillsUp
        expr: >
          chainmail_disk_free_bytes < chainmail_disk_reserve_bytes + 0.15 * chainmail_disk_capacity_bytes
          or predict_linear(chainmail_disk_free_bytes[1h], 86400) < chainmail_disk_reserve_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will soon be full"
          runbook: docs/operate/alerts.md#chainmaildiskfillsup
      - alert: ChainmailDiskFull
        expr: chainmail_disk_free_bytes < chainmail_disk_reserve_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} stores no new data, because its disk is full"
          runbook: docs/operate/alerts.md#chainmaildiskfull
      - alert: ChainmailStoreSlow
        expr: rate(chainmail_store_write_seconds_total[5m]) / rate(chainmail_store_writes_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A write to the store of {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
          runbook: docs/operate/alerts.md#chainmailstoreslow
      - alert: ChainmailClockWrong
        expr: abs(chainmail_clock_offset_seconds) > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the cluster time by {{ $value | humanizeDuration }}"
          runbook: docs/operate/alerts.md#chainmailclockwrong
      - alert: ChainmailClockDrifts
        expr: abs(chainmail_clock_seconds - timestamp(chainmail_clock_seconds)) > 10 unless abs(chainmail_clock_offset_seconds) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from that of Prometheus by {{ $value | humanizeDuration }}"
          runbook: docs/operate/alerts.md#chainmailclockdrifts
      - alert: ChainmailRemovalsSuspended
        expr: max by (job) (chainmail_removals_suspended) > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "Automatic removals in {{ $labels.job }} have been suspended for a day"
          runbook: docs/operate/alerts.md#chainmailremovalssuspended
      - alert: ChainmailCertificateExpires
        expr: chainmail_certificate_expires_seconds < 7 * 86400
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/operate/alerts.md#chainmailcertificateexpires
      # All members report the backups, so a change of leader leaves no gap. Without one, the timestamp is 0.
      - alert: ChainmailBackupOverdue
        expr: >
          time() - max by (job) (chainmail_backup_last_success_timestamp_seconds)
          > 3 * max by (job) (chainmail_backup_interval_seconds)
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has missed three backups, or has none"
          runbook: docs/operate/alerts.md#chainmailbackupoverdue
      - alert: ChainmailBackupFails
        expr: max by (job) (chainmail_backup_failing) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} cannot save backups, or cannot delete the expired ones"
          runbook: docs/operate/alerts.md#chainmailbackupfails
      - alert: ChainmailBackupDamaged
        expr: max by (job) (chainmail_backup_damaged) > 0
        labels: {severity: warning}
        annotations:
          summary: "A backup of {{ $labels.job }} was damaged or deleted"
          runbook: docs/operate/alerts.md#chainmailbackupdamaged
      - alert: ChainmailNoBackups
        expr: group by (job) (chainmail_raft_leader) unless group by (job) (chainmail_backup_interval_seconds)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has no scheduled backups"
          runbook: docs/operate/alerts.md#chainmailnobackups
      - alert: ChainmailDeadLetters
        expr: max by (job) (chainmail_dead_letters) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Durable messages or reminders have failed permanently"
          runbook: docs/operate/alerts.md#chainmaildeadletters
      - alert: ChainmailMessagesWait
        expr: chainmail_message_wait_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A durable message on {{ $labels.instance }} has waited for more than 5 minutes"
          runbook: docs/operate/alerts.md#chainmailmessageswait
      - alert: ChainmailDeliveryPaused
        expr: max by (job) (chainmail_message_delivery_paused) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Durable messages and calls with an idempotency key are paused"
          runbook: docs/operate/alerts.md#chainmaildeliverypaused
      - alert: ChainmailWorkflowsPaused
        expr: sum by (job, type) (increase(chainmail_workflow_events_total{event="paused"}[20m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Runs of the workflow {{ $labels.type }} are paused"
          runbook: docs/operate/alerts.md#chainmailworkflowspaused
      - alert: ChainmailWorkflowStepsFail
        expr: >
          sum by (job, type) (rate(chainmail_workflow_events_total{event="step_retried"}[5m]))
          > sum by (job, type) (rate(chainmail_workflow_events_total{event="step_succeeded"}[5m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Most attempts of the steps of {{ $labels.type }} fail"
          runbook: docs/operate/alerts.md#chainmailworkflowstepsfail
