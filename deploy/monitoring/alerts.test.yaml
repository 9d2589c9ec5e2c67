# promtool test rules alerts.test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 15s

tests:
  - name: an ensemble without a majority, one that ended, and one that is well
    interval: 15s
    input_series:
      - series: quorate_has_leader{job="split", instance="a"}
        values: 1x8 0x20
      - series: quorate_has_leader{job="split", instance="b"}
        values: 1x8 0x20
      - series: quorate_has_leader{job="ended", instance="a"}
        values: 1x8 stale
      - series: quorate_has_leader{job="well", instance="a"}
        values: 0x28
      - series: quorate_has_leader{job="well", instance="b"}
        values: 1x28
    alert_rule_test:
      - alertname: QuorateUnavailable
        eval_time: 2m
        exp_alerts: []
      - alertname: QuorateUnavailable
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, job: split }
            exp_annotations:
              summary: >-
                The ensemble split takes no writes. Start the members that are down, until more than half run and reach each other.
          - exp_labels: { severity: critical, job: ended }
            exp_annotations:
              summary: >-
                The ensemble ended takes no writes. Start the members that are down, until more than half run and reach each other.

  - name: a member that nobody reaches, and one that a single other member does not reach
    interval: 15s
    input_series:
      - series: quorate_peer_up{job="q", instance="a", peer="3"}
        values: 0x20
      - series: quorate_peer_up{job="q", instance="b", peer="3"}
        values: 0x20
      - series: quorate_peer_up{job="q", instance="a", peer="2"}
        values: 0x20
      - series: quorate_peer_up{job="q", instance="c", peer="2"}
        values: 1x20
    alert_rule_test:
      - alertname: QuorateMemberDown
        eval_time: 1m
        exp_alerts: []
      - alertname: QuorateMemberDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, job: q, peer: "3" }
            exp_annotations:
              summary: >-
                Member 3 of q answers no other member. Start it, or mend its network: one more, and the ensemble may stop.

  - name: a member that is not ready beside a leader, and members that only want a leader
    interval: 1m
    input_series:
      - series: quorate_ready{job="q", instance="a"}
        values: 0x20
      - series: quorate_has_leader{job="q", instance="b"}
        values: 1x20
      - series: quorate_ready{job="leaderless", instance="a"}
        values: 0x20
      - series: quorate_has_leader{job="leaderless", instance="a"}
        values: 0x20
    alert_rule_test:
      - alertname: QuorateMemberNotReady
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: q, instance: a }
            exp_annotations:
              summary: a of q serves no clients, although there is a leader. Its /readyz?verbose says why.

  - name: leaders that change all the time, and after a restart of each member
    interval: 1m
    input_series:
      - series: quorate_leader_changes_total{job="q", instance="a"}
        values: 1+1x20
      - series: quorate_leader_changes_total{job="restarted", instance="a"}
        values: 1x5 2 3 4x13
    alert_rule_test:
      - alertname: QuorateLeaderChangesOften
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: q }
            exp_annotations:
              summary: >-
                q changes its leader again and again, and writes wait each time. Look for slow disks and networks between its members,
                or give all of them a longer election_timeout_ms.

  - name: a disk that takes up to 200 ms to sync, and one that takes 10 ms
    interval: 1m
    input_series:
      - series: quorate_wal_fsync_duration_seconds_bucket{job="q", instance="slow", le="0.1"}
        values: 0x30
      - series: quorate_wal_fsync_duration_seconds_bucket{job="q", instance="slow", le="0.2"}
        values: 0+100x30
      - series: quorate_wal_fsync_duration_seconds_bucket{job="q", instance="slow", le="+Inf"}
        values: 0+100x30
      - series: quorate_wal_fsync_duration_seconds_bucket{job="q", instance="fast", le="0.01"}
        values: 0+100x30
      - series: quorate_wal_fsync_duration_seconds_bucket{job="q", instance="fast", le="+Inf"}
        values: 0+100x30
    alert_rule_test:
      - alertname: QuorateDiskSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: q, instance: slow }
            exp_annotations:
              summary: >-
                The disk of slow takes 199ms to sync. Move the data directory to a faster one, or take away what else writes there.

  - name: half a GiB of disk, and two
    interval: 1m
    input_series:
      - series: quorate_disk_free_bytes{job="q", instance="a"}
        values: 536870912x5
      - series: quorate_disk_free_bytes{job="q", instance="b"}
        values: 2147483648x5
    alert_rule_test:
      - alertname: QuorateDiskFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, job: q, instance: a }
            exp_annotations:
              summary: a has only 512MiB of disk left, and ends when it has none. Make room.

  - name: a full port, and one that was full once
    interval: 1m
    input_series:
      - series: quorate_connections_turned_away_total{job="q", instance="a", door="client"}
        values: 0+5x20
      - series: quorate_accept_failures_total{job="q", instance="a", door="client"}
        values: 0x20
      - series: quorate_connections_turned_away_total{job="q", instance="a", door="peer"}
        values: 0 3x19
      - series: quorate_accept_failures_total{job="q", instance="a", door="peer"}
        values: 0x20
    alert_rule_test:
      - alertname: QuorateTurnsClientsAway
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: q, instance: a, door: client }
            exp_annotations:
              summary: >-
                The client port of a is full. Let the process open more files (LimitNOFILE), or find the clients that open so many
                connections.

  - name: a certificate that ends in three days, and one that ends in thirty
    interval: 1m
    input_series:
      - series: quorate_tls_certificate_expiry_timestamp_seconds{job="q", instance="a", use="member"}
        values: 266400x130
      - series: quorate_tls_certificate_expiry_timestamp_seconds{job="q", instance="b", use="member"}
        values: 2592000x130
    alert_rule_test:
      - alertname: QuorateCertificateExpires
        eval_time: 2h
        exp_alerts:
          - exp_labels: { severity: critical, job: q, instance: a, use: member }
            exp_annotations:
              summary: >-
                The certificate of a ends in 3d 0h 0m 0s, and nobody can connect then. Put a new one in its place; no restart is needed.

  - name: an observer that discards its copy, and one that does not
    interval: 1m
    input_series:
      - series: quorate_copies_discarded_total{job="o", instance="a"}
        values: 0x5 1x10
      - series: quorate_copies_discarded_total{job="o", instance="b"}
        values: 0x15
    alert_rule_test:
      - alertname: QuorateObserverDiscardsCopy
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: o, instance: a }
            exp_annotations:
              summary: >-
                The observer a has fetched a new copy of the tree, and its log says why. Unless the ensemble was restored, keep its
                set-aside/ and report it.
