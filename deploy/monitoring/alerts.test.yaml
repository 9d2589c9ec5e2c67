# promtool test rules alerts.test.yaml
#
# Every alert must fire, and must still fire two hours later. No alert may fire during a routine operation.
rule_files: [alerts.yaml]
evaluation_interval: 30s

tests:
  - name: an ensemble without quorum, one that is down, one with stalled disks, and a healthy one
    interval: 15s
    input_series:
      - series: quorate_has_leader{job="split", instance="a"}
        values: 1x8 0x900
      - series: quorate_has_leader{job="split", instance="b"}
        values: 1x8 0x900
      - series: quorate_has_leader{job="ended", instance="a"}
        values: 1x8 stale
      - series: quorate_has_leader{job="stalled", instance="member"}
        values: 1x8 0x900
      - series: quorate_voters{job="stalled", instance="member"}
        values: 3x900
      - series: quorate_has_leader{job="stalled", instance="observer"}
        values: 1x900
      - series: quorate_has_leader{job="well", instance="a"}
        values: 0x900
      - series: quorate_has_leader{job="well", instance="b"}
        values: 1x900
    alert_rule_test:
      - alertname: QuorateUnavailable
        eval_time: 2m
        exp_alerts: []
      - alertname: QuorateUnavailable
        eval_time: 3m
        exp_alerts: &Unavailable
          - exp_labels: { severity: critical, job: split }
            exp_annotations:
              summary: >-
                Ensemble split cannot accept writes. Start the members that are down and repair stalled disks, until a
                majority is running and connected.
          - exp_labels: { severity: critical, job: ended }
            exp_annotations:
              summary: >-
                Ensemble ended cannot accept writes. Start the members that are down and repair stalled disks, until a
                majority is running and connected.
          - exp_labels: { severity: critical, job: stalled }
            exp_annotations:
              summary: >-
                Ensemble stalled cannot accept writes. Start the members that are down and repair stalled disks, until a
                majority is running and connected.
      - { alertname: QuorateUnavailable, eval_time: 2h30m, exp_alerts: *Unavailable }

  - name: members that all wait with empty disks
    interval: 1m
    input_series:
      - series: quorate_has_leader{job="q", instance="a"}
        values: 1x4 stale 0x240
      - series: quorate_voters{job="q", instance="a"}
        values: 3x4 stale 0x240
    alert_rule_test:
      - alertname: QuorateUnavailable
        eval_time: 7m
        exp_alerts: &Empty
          - exp_labels: { severity: critical, job: q }
            exp_annotations:
              summary: >-
                Ensemble q cannot accept writes. Start the members that are down and repair stalled disks, until a
                majority is running and connected.
      - { alertname: QuorateUnavailable, eval_time: 2h30m, exp_alerts: *Empty }

  - name: a member that no peer reaches, and one that only a single peer cannot reach
    interval: 15s
    input_series:
      - series: quorate_peer_up{job="q", instance="a", peer="3"}
        values: 0x900
      - series: quorate_peer_up{job="q", instance="b", peer="3"}
        values: 0x900
      - series: quorate_peer_up{job="q", instance="a", peer="2"}
        values: 0x900
      - series: quorate_peer_up{job="q", instance="c", peer="2"}
        values: 1x900
    alert_rule_test:
      - alertname: QuorateMemberDown
        eval_time: 1m
        exp_alerts: []
      - alertname: QuorateMemberDown
        eval_time: 3m
        exp_alerts: &MemberDown
          - exp_labels: { severity: warning, job: q, peer: "3" }
            exp_annotations:
              summary: >-
                Member 3 of q is unreachable from all other members. Start it or fix its network; another failure may
                lose quorum.
      - { alertname: QuorateMemberDown, eval_time: 2h30m, exp_alerts: *MemberDown }

  - name: a member that is not ready despite a leader, and members that only lack a leader
    interval: 1m
    input_series:
      - series: quorate_ready{job="q", instance="a"}
        values: 0x240
      - series: quorate_has_leader{job="q", instance="b"}
        values: 1x240
      - series: quorate_ready{job="leaderless", instance="a"}
        values: 0x240
      - series: quorate_has_leader{job="leaderless", instance="a"}
        values: 0x240
    alert_rule_test:
      - alertname: QuorateMemberNotReady
        eval_time: 15m
        exp_alerts: &MemberNotReady
          - exp_labels: { severity: warning, job: q, instance: a }
            exp_annotations:
              summary: >-
                a of q is not ready although the ensemble has a leader. See its /readyz?verbose for the reason.
      - { alertname: QuorateMemberNotReady, eval_time: 2h30m, exp_alerts: *MemberNotReady }

  - name: frequent leader changes, and leader changes from a rolling restart
    interval: 1m
    input_series:
      - series: quorate_leader_changes_total{job="q", instance="a"}
        values: 1+1x240
      - series: quorate_leader_changes_total{job="restarted", instance="a"}
        values: 1x5 2 3 4x240
    alert_rule_test:
      - alertname: QuorateLeaderChangesOften
        eval_time: 15m
        exp_alerts: &LeaderChangesOften
          - exp_labels: { severity: warning, job: q }
            exp_annotations:
              summary: >-
                Ensemble q changes its leader frequently, and writes stall each time. Check for CPU starvation and for
                network latency between members, or raise election_timeout_ms on all of them.
      - { alertname: QuorateLeaderChangesOften, eval_time: 2h30m, exp_alerts: *LeaderChangesOften }

  - name: a disk with up to 200 ms of fsync latency, and one with 10 ms
    interval: 1m
    input_series:
      - series: quorate_wal_fsync_duration_seconds_bucket{job="q", instance="slow", le="0.1"}
        values: 0x240
      - series: quorate_wal_fsync_duration_seconds_bucket{job="q", instance="slow", le="0.2"}
        values: 0+100x240
      - series: quorate_wal_fsync_duration_seconds_bucket{job="q", instance="slow", le="+Inf"}
        values: 0+100x240
      - series: quorate_wal_fsync_duration_seconds_bucket{job="q", instance="fast", le="0.01"}
        values: 0+100x240
      - series: quorate_wal_fsync_duration_seconds_bucket{job="q", instance="fast", le="+Inf"}
        values: 0+100x240
    alert_rule_test:
      - alertname: QuorateDiskSlow
        eval_time: 20m
        exp_alerts: &DiskSlow
          - exp_labels: { severity: warning, job: q, instance: slow }
            exp_annotations:
              summary: >-
                The 99th percentile fsync latency of slow is 199ms. Move the data directory to a faster disk, or move
                other workloads off that disk.
      - { alertname: QuorateDiskSlow, eval_time: 2h30m, exp_alerts: *DiskSlow }

  - name: a stalled disk, and a slow one
    interval: 1m
    input_series:
      - series: quorate_wal_pending_write_seconds{job="q", instance="a", dir="/data"}
        values: 0+60x240
      - series: quorate_wal_pending_write_seconds{job="q", instance="b", dir="/data"}
        values: 1x240
    alert_rule_test:
      - alertname: QuorateDiskStalled
        eval_time: 1m
        exp_alerts: &DiskStalled
          - exp_labels: { severity: warning, job: q, instance: a, dir: /data }
            exp_annotations:
              summary: >-
                The disk of a does not complete a write to /data. Check the volume, and stop no other member meanwhile.
      - { alertname: QuorateDiskStalled, eval_time: 2h30m, exp_alerts: *DiskStalled }

  - name: 0.5 GiB of free disk space, and 2 GiB
    interval: 1m
    input_series:
      - series: quorate_disk_free_bytes{job="q", instance="a"}
        values: 536870912x240
      - series: quorate_disk_free_bytes{job="q", instance="b"}
        values: 2147483648x240
    alert_rule_test:
      - alertname: QuorateDiskFull
        eval_time: 3m
        exp_alerts: &DiskFull
          - exp_labels: { severity: warning, job: q, instance: a }
            exp_annotations:
              summary: >-
                a has only 512MiB of free disk space and will exit when the disk is full. Free up space.
      - { alertname: QuorateDiskFull, eval_time: 2h30m, exp_alerts: *DiskFull }

  - name: a port that stays at its connection limit, and one that reached it once
    interval: 1m
    input_series:
      - series: quorate_connections_turned_away_total{job="q", instance="a", door="client"}
        values: 0+5x240
      - series: quorate_accept_failures_total{job="q", instance="a", door="client"}
        values: 0x240
      - series: quorate_connections_turned_away_total{job="q", instance="a", door="peer"}
        values: 0 3x240
      - series: quorate_accept_failures_total{job="q", instance="a", door="peer"}
        values: 0x240
    alert_rule_test:
      - alertname: QuorateTurnsClientsAway
        eval_time: 12m
        exp_alerts: &TurnsClientsAway
          - exp_labels: { severity: warning, job: q, instance: a, door: client }
            exp_annotations:
              summary: >-
                The client port of a is rejecting connections. Raise the open file limit (LimitNOFILE), or find the
                clients that open too many connections.
      - { alertname: QuorateTurnsClientsAway, eval_time: 2h30m, exp_alerts: *TurnsClientsAway }

  - name: a certificate that expires in three days, and one that expires in thirty
    interval: 1m
    input_series:
      - series: quorate_tls_certificate_expiry_timestamp_seconds{job="q", instance="a", use="member"}
        values: 262800x240
      - series: quorate_tls_certificate_expiry_timestamp_seconds{job="q", instance="b", use="member"}
        values: 2592000x240
    alert_rule_test:
      - alertname: QuorateCertificateExpires
        eval_time: 1h
        exp_alerts:
          - exp_labels: { severity: critical, job: q, instance: a, use: member }
            exp_annotations:
              summary: >-
                The certificate of a expires in 3d 0h 0m 0s, after which connections will fail. Replace it; no restart
                is needed.
      - alertname: QuorateCertificateExpires
        eval_time: 3h
        exp_alerts:
          - exp_labels: { severity: critical, job: q, instance: a, use: member }
            exp_annotations:
              summary: >-
                The certificate of a expires in 2d 22h 0m 0s, after which connections will fail. Replace it; no restart
                is needed.

  - name: an observer that discards its replica, and one that does not
    interval: 1m
    input_series:
      - series: quorate_copies_discarded_total{job="o", instance="a"}
        values: 0x5 1x240
      - series: quorate_copies_discarded_total{job="o", instance="b"}
        values: 0x240
    alert_rule_test:
      - alertname: QuorateObserverDiscardsCopy
        eval_time: 10m
        exp_alerts: &ObserverDiscardsCopy
          - exp_labels: { severity: warning, job: o, instance: a }
            exp_annotations:
              summary: >-
                Observer a discarded its replica and fetched a new one; see its log for the reason. Unless the ensemble
                was restored from a backup, keep its set-aside/ directory and report a bug.
      - { alertname: QuorateObserverDiscardsCopy, eval_time: 2h30m, exp_alerts: *ObserverDiscardsCopy }

  - name: a server that stays down, one that restarts, and another program
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="a"}
        values: 1x1 0x240
      - series: up{job="quorate", instance="b"}
        values: 1x1 0x2 1x240
      - series: up{job="other", instance="a"}
        values: 0x240
    alert_rule_test:
      - alertname: QuorateTargetDown
        eval_time: 5m
        exp_alerts: []
      - alertname: QuorateTargetDown
        eval_time: 20m
        exp_alerts: &TargetDown
          - exp_labels: { severity: warning, job: quorate, instance: a }
            exp_annotations:
              summary: >-
                Prometheus cannot scrape a of quorate. Start the server, see the target's error in Prometheus, or remove
                the target if you have retired the server.
      - { alertname: QuorateTargetDown, eval_time: 2h30m, exp_alerts: *TargetDown }

  - name: one of three voters is down, and one of five
    interval: 1m
    input_series:
      - series: quorate_tolerated_failures{job="q", instance="a"}
        values: 1x1 0x240
      - series: quorate_voters{job="q", instance="a"}
        values: 3x240
      - series: quorate_tolerated_failures{job="five", instance="a"}
        values: 2x1 1x240
      - series: quorate_voters{job="five", instance="a"}
        values: 5x240
    alert_rule_test:
      - alertname: QuorateNoFailureTolerance
        eval_time: 5m
        exp_alerts: []
      - alertname: QuorateNoFailureTolerance
        eval_time: 20m
        exp_alerts: &NoFailureTolerance
          - exp_labels: { severity: warning, job: q }
            exp_annotations:
              summary: >-
                Ensemble q loses its quorum if one more voter fails. Run `quorate check`, and start or
                replace the voters that are down.
      - { alertname: QuorateNoFailureTolerance, eval_time: 2h30m, exp_alerts: *NoFailureTolerance }

  - name: two voters, and three with a server that waits to be added
    interval: 1m
    input_series:
      - series: quorate_voters{job="q", instance="a"}
        values: 3x1 2x240
      - series: quorate_voters{job="three", instance="a"}
        values: 3x240
      - series: quorate_voters{job="three", instance="joining"}
        values: 0x240
    alert_rule_test:
      - alertname: QuorateTooFewVoters
        eval_time: 5m
        exp_alerts: []
      - alertname: QuorateTooFewVoters
        eval_time: 20m
        exp_alerts: &TooFewVoters
          - exp_labels: { severity: warning, job: q }
            exp_annotations:
              summary: >-
                Ensemble q has fewer than three voters and cannot tolerate a failure. Add voters with
                `quorate member add`.
      - { alertname: QuorateTooFewVoters, eval_time: 2h30m, exp_alerts: *TooFewVoters }

  - name: a membership change that stays pending, and one that completes
    interval: 1m
    input_series:
      - series: quorate_membership_change_pending{job="q", instance="a"}
        values: 0x1 1x240
      - series: quorate_membership_change_pending{job="done", instance="a"}
        values: 0x1 1x5 0x240
    alert_rule_test:
      - alertname: QuorateMembershipChangeStuck
        eval_time: 5m
        exp_alerts: []
      - alertname: QuorateMembershipChangeStuck
        eval_time: 20m
        exp_alerts: &MembershipChangeStuck
          - exp_labels: { severity: warning, job: q }
            exp_annotations:
              summary: >-
                A membership change of q is not completing. See `quorate member list` for what it waits
                for, or run `quorate member cancel`.
      - { alertname: QuorateMembershipChangeStuck, eval_time: 2h30m, exp_alerts: *MembershipChangeStuck }

  - name: certificate files that stay invalid, and files that are replaced one by one
    interval: 1m
    input_series:
      - series: quorate_tls_reload_failing{job="q", instance="a"}
        values: 0x1 1x240
      - series: quorate_tls_reload_failing{job="q", instance="b"}
        values: 0x1 1 0x240
    alert_rule_test:
      - alertname: QuorateCertificateReloadFails
        eval_time: 5m
        exp_alerts: []
      - alertname: QuorateCertificateReloadFails
        eval_time: 20m
        exp_alerts: &CertificateReloadFails
          - exp_labels: { severity: warning, job: q, instance: a }
            exp_annotations:
              summary: >-
                a rejected its new certificate files and may fail to restart with them. See its log
                for the cause, and fix the files.
      - { alertname: QuorateCertificateReloadFails, eval_time: 2h30m, exp_alerts: *CertificateReloadFails }

  - name: a tree that nears its budget, and one that does not
    interval: 1m
    input_series:
      - series: quorate_tree_bytes{job="q", instance="a"}
        values: 10x9 80x240
      - series: quorate_tree_budget_bytes{job="q", instance="a"}
        values: 100x250
      - series: quorate_tree_bytes{job="r", instance="b"}
        values: 70x250
      - series: quorate_tree_budget_bytes{job="r", instance="b"}
        values: 100x250
    alert_rule_test:
      - alertname: QuorateTreeNearlyFull
        eval_time: 5m
        exp_alerts: []
      - alertname: QuorateTreeNearlyFull
        eval_time: 15m
        exp_alerts: &TreeNearlyFull
          - exp_labels: { severity: warning, job: q, instance: a }
            exp_annotations:
              summary: >-
                The tree uses 80% of its memory budget on a. Delete data (see `quorate du`), or raise
                the memory limit.
      - { alertname: QuorateTreeNearlyFull, eval_time: 2h30m, exp_alerts: *TreeNearlyFull }

  - name: a rolling restart that takes 105 s per member without a pause, and always stops the leader
    interval: 15s
    input_series:
      - series: quorate_voters{job="quorate", instance="a"}
        values: 3x8 stale _x6 3x120
      - series: quorate_voters{job="quorate", instance="c"}
        values: 3x22 stale _x6 3x120
      - series: quorate_tolerated_failures{job="quorate", instance="a"}
        values: 1x8 stale _x6 0x17 1x120
      - series: quorate_tolerated_failures{job="quorate", instance="c"}
        values: 1x8 0x13 stale _x6 0x3 1x120
      - series: quorate_peer_up{job="quorate", instance="c", peer="1"}
        values: 1x8 0x6 1x6 stale _x6 1x120
      - series: quorate_peer_up{job="quorate", instance="a", peer="2"}
        values: 1x8 stale _x6 0x6 1x120
      - series: quorate_peer_up{job="quorate", instance="a", peer="3"}
        values: 1x8 stale _x6 1x6 0x6 1x120
      - series: quorate_leader_changes_total{job="quorate", instance="a"}
        values: 5x8 stale _x6 2x6 3x120
      - series: process_start_time_seconds{job="quorate", instance="a"}
        values: 0x8 stale _x6 240x120
      - series: process_start_time_seconds{job="quorate", instance="b"}
        values: 0x15 stale _x6 345x120
      - series: process_start_time_seconds{job="quorate", instance="c"}
        values: 0x22 stale _x6 450x120
    promql_expr_test: &NoAlert
      - expr: max_over_time(ALERTS{alertstate="firing"}[1h])
        eval_time: 30m
        exp_samples: []

  - name: five members that each lead before they restart or are replaced, and an observer that sees it
    interval: 1m
    input_series:
      - series: quorate_leader_changes_total{job="quorate", instance="a"}
        values: 9x11 1 2 3 4 5x20
      - series: process_start_time_seconds{job="quorate", instance="a"}
        values: 0x11 720x24
      - series: process_start_time_seconds{job="quorate", instance="b"}
        values: 0x12 780x23
      - series: process_start_time_seconds{job="quorate", instance="c"}
        values: 0x13 840x22
      - series: process_start_time_seconds{job="quorate", instance="new-d"}
        values: _x15 900x21
      - series: process_start_time_seconds{job="quorate", instance="new-e"}
        values: _x16 960x20
      - series: quorate_leader_changes_total{job="quorate-observers", instance="app"}
        values: 1x11 2 3 4 5 6 stale
      - series: quorate_build_info{job="quorate-observers", instance="app", member="255"}
        values: 1x16 stale
    promql_expr_test: *NoAlert

  - name: a member that is added before it starts, and then waits for a large snapshot
    interval: 1m
    input_series:
      - series: quorate_has_leader{job="quorate", instance="a"}
        values: 1x40
      - series: quorate_voters{job="quorate", instance="a"}
        values: 3x16 4x23
      - series: quorate_tolerated_failures{job="quorate", instance="a"}
        values: 1x40
      - series: quorate_membership_change_pending{job="quorate", instance="a"}
        values: 0x1 1x14 0x23
      - series: quorate_peer_up{job="quorate", instance="a", peer="4"}
        values: _x2 0x2 1x35
      - series: quorate_voters{job="quorate", instance="d"}
        values: _x5 0x11 4x23
      - series: quorate_ready{job="quorate", instance="d"}
        values: _x5 0x11 1x23
    promql_expr_test: *NoAlert

  - name: the only observer is replaced
    interval: 1m
    input_series:
      - series: up{job="quorate-observers", instance="old"}
        values: 1x5 0x2 stale
      - series: quorate_has_leader{job="quorate-observers", instance="old"}
        values: 1x5 stale
      - series: quorate_build_info{job="quorate-observers", instance="old", member="255"}
        values: 1x5 stale
      - series: quorate_has_leader{job="quorate-observers", instance="new"}
        values: _x9 0x2 1x30
      - series: quorate_build_info{job="quorate-observers", instance="new", member="255"}
        values: _x9 1x33
    promql_expr_test: *NoAlert

  - name: a service has no instance for ten minutes of a deployment
    interval: 1m
    input_series:
      - series: quorate_check_problems{job="quorate", instance="a", area="services", severity="warning"}
        values: 0x4 1x9 0x30
    promql_expr_test: *NoAlert

  - name: observers that cannot reach the ensemble
    interval: 1m
    input_series:
      - series: quorate_has_leader{job="o", instance="a"}
        values: 1x1 0x240
      - series: quorate_build_info{job="o", instance="a", member="255"}
        values: 1x240
    alert_rule_test:
      - { alertname: QuorateUnavailable, eval_time: 10m, exp_alerts: [] }
      - alertname: QuorateObserversDisconnected
        eval_time: 10m
        exp_alerts: &ObserversDisconnected
          - exp_labels: { severity: warning, job: o }
            exp_annotations:
              summary: >-
                No observer of o is connected to an ensemble with a leader. Unless the ensemble is down, run `quorate
                status` against an observer, and check its network and --join addresses.
      - { alertname: QuorateObserversDisconnected, eval_time: 2h30m, exp_alerts: *ObserversDisconnected }

  - name: one of five voters dies during a membership change
    interval: 1m
    input_series:
      - series: quorate_voters{job="q", instance="a"}
        values: 5x240
      - series: quorate_tolerated_failures{job="q", instance="a"}
        values: 2x1 1x240
      - series: quorate_membership_change_pending{job="q", instance="a"}
        values: 1x240
      - series: quorate_peer_up{job="q", instance="a", peer="3"}
        values: 1x1 0x240
    alert_rule_test:
      - { alertname: QuorateMemberDown, eval_time: 2m, exp_alerts: [] }
      - alertname: QuorateMemberDown
        eval_time: 5m
        exp_alerts: &MemberDownAgain
          - exp_labels: { severity: warning, job: q, peer: "3" }
            exp_annotations:
              summary: >-
                Member 3 of q is unreachable from all other members. Start it or fix its network; another failure may
                lose quorum.
      - { alertname: QuorateMemberDown, eval_time: 2h30m, exp_alerts: *MemberDownAgain }

  - name: a member that crashes whenever it leads
    interval: 1m
    input_series:
      - series: quorate_leader_changes_total{job="q", instance="a"}
        values: 1+1x240
      - series: process_start_time_seconds{job="q", instance="b"}
        values: 0+60x240
    alert_rule_test:
      - { alertname: QuorateLeaderChangesOften, eval_time: 2m, exp_alerts: [] }
      - alertname: QuorateLeaderChangesOften
        eval_time: 15m
        exp_alerts: &LeaderChangesOftenAgain
          - exp_labels: { severity: warning, job: q }
            exp_annotations:
              summary: >-
                Ensemble q changes its leader frequently, and writes stall each time. Check for CPU starvation and for
                network latency between members, or raise election_timeout_ms on all of them.
      - { alertname: QuorateLeaderChangesOften, eval_time: 2h30m, exp_alerts: *LeaderChangesOftenAgain }

  - name: problems of applications that outlast a leader change or change their severity
    interval: 1m
    input_series:
      - series: quorate_check_problems{job="q", instance="a", area="services", severity="warning"}
        values: 1x9 stale
      - series: quorate_check_problems{job="q", instance="b", area="services", severity="warning"}
        values: _x11 1x240
      - series: quorate_check_problems{job="q", instance="a", area="locks", severity="warning"}
        values: 2x4 0x4 stale
      - series: quorate_check_problems{job="q", instance="a", area="locks", severity="fault"}
        values: 0x4 2x4 stale
      - series: quorate_check_problems{job="q", instance="b", area="locks", severity="fault"}
        values: _x11 2x240
      - series: quorate_check_problems{job="q", instance="a", area="jobs", severity="fault"}
        values: 1x9 stale
      - series: quorate_check_problems{job="q", instance="b", area="jobs", severity="fault"}
        values: _x11 1x240
      - series: quorate_check_problems{job="q", instance="b", area="tasks", severity="warning"}
        values: _x11 0x240
    alert_rule_test:
      - { alertname: QuorateApplicationProblem, eval_time: 14m, exp_alerts: [] }
      - alertname: QuorateApplicationProblem
        eval_time: 16m
        exp_alerts: &ApplicationProblem
          - exp_labels: { severity: warning, job: q, area: services }
            exp_annotations:
              summary: >-
                The services of applications that use q have a problem, or could not all be checked. Run
                `quorate check` for the details and the next step.
          - exp_labels: { severity: warning, job: q, area: locks }
            exp_annotations:
              summary: >-
                The locks of applications that use q have a problem, or could not all be checked. Run
                `quorate check` for the details and the next step.
          - exp_labels: { severity: warning, job: q, area: jobs }
            exp_annotations:
              summary: >-
                The jobs of applications that use q have a problem, or could not all be checked. Run
                `quorate check` for the details and the next step. Usually, a job has missed a run because no replica
                was ready, or its last run has failed.
      - { alertname: QuorateApplicationProblem, eval_time: 2h30m, exp_alerts: *ApplicationProblem }

  - name: a stuck lock that outlasts a leader change and is released, one incomplete check, and a problem in another area
    interval: 1m
    input_series:
      - series: quorate_check_problems{job="q", instance="a", area="locks", severity="warning"}
        values: 0x4 1x4 stale
      - series: quorate_check_problems{job="q", instance="b", area="locks", severity="warning"}
        values: _x11 1x119 0x10
      - series: quorate_check_problems{job="other", instance="a", area="locks", severity="warning"}
        values: 0x4 1 0x130
      - series: quorate_check_problems{job="other", instance="a", area="jobs", severity="warning"}
        values: 1x140
    alert_rule_test:
      - { alertname: QuorateLockStuck, eval_time: 7m, exp_alerts: [] }
      - alertname: QuorateLockStuck
        eval_time: 8m
        exp_alerts: &LockStuck
          - exp_labels: { severity: warning, job: q }
            exp_annotations:
              summary: >-
                A lock in q is stuck or is using up its sequence numbers, or the locks could not all be
                checked. Run `quorate check` for the details and the next step.
      - { alertname: QuorateLockStuck, eval_time: 10m, exp_alerts: *LockStuck }
      - { alertname: QuorateLockStuck, eval_time: 2h10m, exp_alerts: *LockStuck }
      - { alertname: QuorateLockStuck, eval_time: 2h13m, exp_alerts: [] }

  - name: a warning that lasts, one that ends, and those that have their own alerts
    interval: 1m
    input_series:
      - series: quorate_warning{job="q", instance="a", kind="client_certificate"}
        values: 1x200
      - series: quorate_warning{job="q", instance="a", kind="slowness"}
        values: 1x50 0x150
      - series: quorate_warning{job="q", instance="a", kind="disk_space"}
        values: 1x200
      - series: quorate_warning{job="q", instance="observer", kind="quarantined_data"}
        values: 1x200
      - series: quorate_build_info{job="q", instance="observer", member="255"}
        values: 1x200
    alert_rule_test:
      - { alertname: QuorateServerWarning, eval_time: 59m, exp_alerts: [] }
      - alertname: QuorateServerWarning
        eval_time: 1h
        exp_alerts: &ServerWarning
          - exp_labels: { severity: warning, job: q, instance: a, kind: client_certificate }
            exp_annotations:
              summary: >-
                a of q has had a warning of the kind client_certificate for an hour. Run `quorate check` for the
                details and the next step.
      - { alertname: QuorateServerWarning, eval_time: 3h, exp_alerts: *ServerWarning }

  - name: a failed scrape resolves no alert, and a solved problem resolves its alert soon
    interval: 1m
    input_series:
      - series: quorate_has_leader{job="q", instance="a"}
        values: 1x80 stale 1x18 1x20
      - series: quorate_ready{job="q", instance="a"}
        values: 0x80 stale 0x18 1x20
      - series: quorate_voters{job="q", instance="a"}
        values: 3x80 stale 3x18 3x20
      - series: quorate_tolerated_failures{job="q", instance="a"}
        values: 0x80 stale 0x18 1x20
      - series: quorate_membership_change_pending{job="q", instance="a"}
        values: 1x80 stale 1x18 0x20
      - series: quorate_peer_up{job="q", instance="a", peer="3"}
        values: 0x80 stale 0x18 1x20
      - series: quorate_tls_reload_failing{job="q", instance="a"}
        values: 1x80 stale 1x18 0x20
      - series: quorate_wal_pending_write_seconds{job="q", instance="a"}
        values: 9x80 stale 9x18 0x20
      - series: quorate_disk_free_bytes{job="q", instance="a"}
        values: 1000x80 stale 1000x18 2147483648x20
      - series: quorate_tree_bytes{job="q", instance="a"}
        values: 80x80 stale 80x18 10x20
      - series: quorate_tree_budget_bytes{job="q", instance="a"}
        values: 100x80 stale 100x18 100x20
      - series: quorate_tls_certificate_expiry_timestamp_seconds{job="q", instance="a"}
        values: 259200x80 stale 259200x18 2592000x20
      - series: quorate_warning{job="q", instance="a", kind="signing_keys"}
        values: 1x80 stale 1x18 0x20
      - series: quorate_voters{job="single", instance="a"}
        values: 1x80 stale 1x18 3x20
      - series: quorate_has_leader{job="o", instance="a"}
        values: 0x80 stale 0x18 1x20
      - series: quorate_build_info{job="o", instance="a", member="255"}
        values: 1x80 stale 1x18 1x20
      - series: quorate_check_problems{job="q", instance="a", area="locks", application="web"}
        values: 1x80 stale 1x18 stale
    promql_expr_test:
      # Each alert fires in all 40 evaluations. QuorateUnavailable reports that no member could be scraped.
      - expr: max by (alertname) (count_over_time(ALERTS{alertstate="firing", alertname!="QuorateUnavailable"}[19m45s]))
        eval_time: 90m
        exp_samples:
          - { labels: '{alertname="QuorateApplicationProblem"}', value: 40 }
          - { labels: '{alertname="QuorateCertificateExpires"}', value: 40 }
          - { labels: '{alertname="QuorateCertificateReloadFails"}', value: 40 }
          - { labels: '{alertname="QuorateDiskFull"}', value: 40 }
          - { labels: '{alertname="QuorateDiskStalled"}', value: 40 }
          - { labels: '{alertname="QuorateLockStuck"}', value: 40 }
          - { labels: '{alertname="QuorateMemberDown"}', value: 40 }
          - { labels: '{alertname="QuorateMemberNotReady"}', value: 40 }
          - { labels: '{alertname="QuorateMembershipChangeStuck"}', value: 40 }
          - { labels: '{alertname="QuorateNoFailureTolerance"}', value: 40 }
          - { labels: '{alertname="QuorateObserversDisconnected"}', value: 40 }
          - { labels: '{alertname="QuorateServerWarning"}', value: 40 }
          - { labels: '{alertname="QuorateTooFewVoters"}', value: 40 }
          - { labels: '{alertname="QuorateTreeNearlyFull"}', value: 40 }
      - expr: count by (alertname) (ALERTS)
        eval_time: 101m
        exp_samples:
          - { labels: '{alertname="QuorateApplicationProblem"}', value: 1 }
          - { labels: '{alertname="QuorateLockStuck"}', value: 1 }
      - { expr: ALERTS, eval_time: 103m, exp_samples: [] }

  - name: a failed scrape during the delay does not postpone an alert
    interval: 1m
    input_series:
      - series: quorate_has_leader{job="q", instance="a"}
        values: 1x7 stale 1x60
      - series: quorate_ready{job="q", instance="a"}
        values: 0x7 stale 0x60
      - series: quorate_voters{job="q", instance="a"}
        values: 3x7 stale 3x60
      - series: quorate_tolerated_failures{job="q", instance="a"}
        values: 0x7 stale 0x60
      - series: quorate_membership_change_pending{job="q", instance="a"}
        values: 1x7 stale 1x60
      - series: quorate_tls_reload_failing{job="q", instance="a"}
        values: 1x7 stale 1x60
      - series: quorate_tls_certificate_expiry_timestamp_seconds{job="q", instance="a"}
        values: 259200x7 stale 259200x60
      - series: quorate_warning{job="q", instance="a", kind="signing_keys"}
        values: 1x7 stale 1x60
      - series: quorate_voters{job="single", instance="a"}
        values: 1x7 stale 1x60
      - series: quorate_check_problems{job="q", instance="a", area="jobs", application="web"}
        values: 1x7 stale 1x60
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 10m, exp_samples: [{ value: 2 }] }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 15m, exp_samples: [{ value: 6 }] }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 1h, exp_samples: [{ value: 8 }] }

  - name: a failed scrape does not count as a restart ten minutes later
    interval: 1m
    input_series:
      - series: quorate_leader_changes_total{job="q", instance="a"}
        values: 0+0.35x60
      - series: process_start_time_seconds{job="q", instance="a"}
        values: 0x24 stale 0x35
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 35m, exp_samples: [{ value: 1 }] }

  - name: the last samples of a removed member and of a replaced observer raise no alert
    interval: 1m
    input_series:
      - series: quorate_has_leader{job="q", instance="a"}
        values: 1x40
      - series: quorate_peer_up{job="q", instance="a", peer="4"}
        values: 1x12 0 stale
      - series: quorate_membership_change_pending{job="q", instance="a"}
        values: 1x13 0x26
      - series: quorate_membership_change_pending{job="q", instance="removed"}
        values: 1x13 stale
      - series: quorate_ready{job="q", instance="removed"}
        values: 1x12 0x4 stale
      - series: quorate_has_leader{job="o", instance="old"}
        values: 1x4 0 stale
      - series: quorate_build_info{job="o", instance="old", member="255"}
        values: 1x5 stale
      - series: quorate_has_leader{job="o", instance="new"}
        values: _x8 0x2 1x30
      - series: quorate_build_info{job="o", instance="new", member="255"}
        values: _x8 1x33
    promql_expr_test: *NoAlert

  - name: a second team's problem raises its own alert, after a leader that named no application
    interval: 1m
    input_series:
      - series: quorate_check_problems{job="q", instance="old", area="services", severity="warning"}
        values: 1x19 stale
      - series: quorate_check_problems{job="q", instance="a", area="services", severity="warning"}
        values: _x21 0x100
      - series: quorate_check_problems{job="q", instance="a", area="services", severity="warning", application="newsletter"}
        values: _x21 1x59 stale
      - series: quorate_check_problems{job="q", instance="a", area="services", severity="warning", application="payments"}
        values: _x50 1x70
      - series: quorate_check_problems{job="q", instance="a", area="locks", severity="warning", application="{{ 1 }}"}
        values: _x100 1x5
    alert_rule_test:
      - alertname: QuorateApplicationProblem
        eval_time: 64m
        exp_alerts:
          - &Newsletter
            exp_labels: { severity: warning, job: q, area: services, application: newsletter }
            exp_annotations:
              summary: The services of newsletter in q have a problem. Run `quorate check` for the details and the next step.
      - alertname: QuorateApplicationProblem
        eval_time: 65m
        exp_alerts:
          - *Newsletter
          - &Payments
            exp_labels: { severity: warning, job: q, area: services, application: payments }
            exp_annotations:
              summary: The services of payments in q have a problem. Run `quorate check` for the details and the next step.
      - { alertname: QuorateApplicationProblem, eval_time: 83m, exp_alerts: [*Payments] }
      - alertname: QuorateLockStuck
        eval_time: 103m
        exp_alerts:
          - exp_labels: { severity: warning, job: q, application: "{{ 1 }}" }
            exp_annotations:
              summary: >-
                A lock of {{ 1 }} in q is stuck or is using up its sequence numbers. Run `quorate check` for the details
                and the next step.
