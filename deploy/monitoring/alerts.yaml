# Each wants somebody to act, and says what to do. One ensemble is one job of Prometheus.
groups:
  - name: quorate
    rules:
      - alert: QuorateUnavailable
        # The second part is for ensembles of which no member can be asked any more.
        expr: >-
          max by (job) (quorate_has_leader) == 0
          or max by (job) (last_over_time(quorate_has_leader[1h])) unless max by (job) (quorate_has_leader)
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: >-
            The ensemble {{ $labels.job }} takes no writes. Start the members that are down, until more than half run and reach
            each other.

      - alert: QuorateMemberDown
        # As the others see it: a member that is down has no metrics.
        expr: max by (job, peer) (quorate_peer_up) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            Member {{ $labels.peer }} of {{ $labels.job }} answers no other member. Start it, or mend its network: one more, and the
            ensemble may stop.

      - alert: QuorateMemberNotReady
        expr: quorate_ready == 0 and on (job) max by (job) (quorate_has_leader) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} of {{ $labels.job }} serves no clients, although there is a leader. Its /readyz?verbose says why.

      - alert: QuorateLeaderChangesOften
        expr: max by (job) (increase(quorate_leader_changes_total[10m])) > 3
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.job }} changes its leader again and again, and writes wait each time. Look for slow disks and networks between
            its members, or give all of them a longer election_timeout_ms.

      - alert: QuorateDiskSlow
        expr: histogram_quantile(0.99, rate(quorate_wal_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to sync. Move the data directory to a faster one, or
            take away what else writes there.

      - alert: QuorateDiskFull
        # Below 64 MiB a member does not lead.
        expr: quorate_disk_free_bytes < 1024 * 1024 * 1024
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} has only {{ $value | humanize1024 }}B of disk left, and ends when it has none. Make room.

      - alert: QuorateTurnsClientsAway
        expr: >-
          sum by (job, instance, door) (
            increase(quorate_connections_turned_away_total[5m]) + increase(quorate_accept_failures_total[5m])
          ) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            The {{ $labels.door }} port of {{ $labels.instance }} is full. Let the process open more files (LimitNOFILE), or find the
            clients that open so many connections.

      - alert: QuorateCertificateExpires
        # Members with an authority renew theirs long before.
        expr: quorate_tls_certificate_expiry_timestamp_seconds - time() < 7 * 24 * 3600
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: >-
            The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}, and nobody can connect then. Put a new one
            in its place; no restart is needed.

      - alert: QuorateObserverDiscardsCopy
        expr: increase(quorate_copies_discarded_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            The observer {{ $labels.instance }} has fetched a new copy of the tree, and its log says why. Unless the ensemble was
            restored, keep its set-aside/ and report it.
