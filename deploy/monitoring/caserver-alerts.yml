# Alerts for one cluster, its workload agents and its signers; see `caserver help metrics`.
# Each runbook_url is a path in the repository. Put the address of your copy in front of it.
#
# Each finding of the servers raises the alert that it names. Further metrics add the name of a server, holder or certificate,
# and stand in for the findings of release 0.4.0 and older.
groups:
  - name: caserver
    interval: 15s
    rules:
      # A fault that ends within seconds, but was there in 12 of the last 60 minutes. A rolling restart stays below that.
      - record: caserver:findings:returning
        expr: >-
          count_over_time((group by (code, alert) (last_over_time(caserver_findings{job="caserver", severity="pending"}[59s])))[1h:1m]) >= 12
          and on (code) last_over_time(caserver_findings{job="caserver", severity="pending"}[10m])

      # The servers name the alert of each finding. Without instance and severity, so that their change does not restart a wait.
      - record: caserver:findings
        expr: group by (code, alert) (caserver_findings{job="caserver"} or caserver:findings:returning)

      - alert: CaserverAllServersDown
        expr: absent(up{job="caserver"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No server answers Prometheus. Services work until their leaves expire.
          runbook_url: caserver/docs/runbooks/no-server-answers.md

      - alert: CaserverNoLeader
        expr: max(up{job="caserver"}) == 1 unless max(consul_server_isLeader{job="caserver"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No server that answers is the leader. Without a leader, no leaf is signed.
          runbook_url: caserver/docs/runbooks/lost-majority.md

      - alert: CaserverServerDown
        expr: up{job="caserver"} == 0 and on () up{job="caserver"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down or hangs."
          runbook_url: caserver/docs/runbooks/server-down.md

      - alert: CaserverServerBehind
        expr: >-
          (min(consul_autopilot_healthy{job="caserver"}) == 0 or group(caserver:findings{alert="ServerBehind"}))
          unless on () up{job="caserver"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: All servers answer, but one does not keep up with the leader.
          runbook_url: caserver/docs/runbooks/server-down.md

      - alert: CaserverRootDistrusted
        expr: max(caserver:findings{alert="RootDistrusted"} or caserver_degraded{job="caserver", code="RootDistrusted"}) == 1
        labels: {severity: critical}
        annotations:
          summary: Services still accept a compromised root. Withdraw it.
          runbook_url: caserver/docs/runbooks/stolen-root.md

      # SigningFails gives way to a code that names the cause, unless that code has not fired within three minutes.
      # KeyUnreachable counts only on the leader. The other lists are frozen: they serve release 0.4.0 and older.
      - alert: CaserverSigningAtRisk
        expr: >-
          max by (code) (
            caserver:findings{alert="SigningAtRisk"}
            unless (caserver:findings{code="SigningFails"} and on () (
              ALERTS{alertname="CaserverSigningAtRisk", code!="SigningFails", alertstate="firing"}
              or ALERTS{alertname="CaserverSigningAtRisk", code!="SigningFails"} unless on () caserver:findings{code="SigningFails"} offset 3m
            ))
            or caserver_degraded{job="caserver", code=~"CANotInitialized|CATrouble|CARootExpired|ClockSkew"}
            or caserver_degraded{job="caserver", code=~"CANotYetValid|CAChainExpired"}
            or caserver_degraded{job="caserver", code=~"CertificateInvalid|KeyNotHeld|ProviderUnavailable"}
            or caserver_degraded{job="caserver", code=~"VaultUnavailable|VaultMisconfigured|VaultRefused|VaultTokenRejected"}
            or caserver_degraded{job="caserver", code=~"VaultIssuerMissing|VaultMountChanged|VaultIntermediateExpiring"}
            or caserver_degraded{job="caserver", code="KeyUnreachable"} and on (instance) consul_server_isLeader{job="caserver"} == 1
          ) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A server reports {{ $labels.code }}. Services may get no new leaf."
          runbook_url: caserver/docs/reference/health.md#codes

      - alert: CaserverBackupOverdue
        expr: caserver_degraded{job="caserver", code="BackupOverdue"} == 1 or on () group by (code) (caserver:findings{alert="BackupOverdue"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ or $labels.instance "A server" }} has not written its backup.'
          runbook_url: caserver/docs/reference/snapshots.md#automatic-backups

      # The list is frozen: it serves release 0.4.0 and older.
      - alert: CaserverPartnerOutOfStep
        expr: >-
          max by (code) (
            caserver:findings{alert="PartnerOutOfStep"} or caserver_degraded{job="caserver", code=~"PartnerBundleStale|PartnerBehind"}
          ) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader reports {{ $labels.code }}. One side may miss a rotation or a withdrawal."
          runbook_url: caserver/docs/reference/partners.md#sources-of-a-bundle

      # Every code of /v1/status/ready that no rule above covers. That route gets no new codes, so the list is frozen.
      # The alert has no instance if no single server keeps reporting the code.
      - alert: CaserverDegraded
        expr: >-
          (
            caserver_degraded{job="caserver", code!~"RootDistrusted|BackupOverdue|PartnerBundleStale|PartnerBehind"} == 1
            or on (code) group by (code) (caserver:findings{alert="Degraded"})
              unless on (code) (caserver:findings{code="ServerUnreachable"}
                and on () ALERTS{alertname=~"Caserver(NoLeader|ServerDown|ServerBehind)"})
              unless on (code) (caserver:findings{code="VaultRotationUnfinished"} and on () caserver_degraded{code="VaultRootChanged"})
            or group by (code) (caserver:findings:returning{alert="Degraded"})
              unless on (code) ALERTS{alertname="CaserverDegraded", instance!="", alertstate="firing"}
          )
          unless on (code) ALERTS{alertname="CaserverSigningAtRisk"}
          unless on (code) (caserver_degraded{code="NoLeader"} and on () ALERTS{alertname="CaserverNoLeader"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ or $labels.instance "The cluster" }} reports {{ $labels.code }}.'
          runbook_url: caserver/docs/reference/health.md#codes

      # In these two rules, each "unless" holds back a consequence while its cause has an alert.
      - alert: CaserverCheckFails
        expr: >-
          group by (code) (
            caserver:findings{alert="CheckFails"}
            unless (caserver:findings{code=~"CannotSignAsLeader|ChainsRejected|RenewalFails"}
              and on () ALERTS{alertname="CaserverSigningAtRisk", alertstate="firing"})
            unless (caserver:findings{code="RenewalFails"}
              and on () caserver:findings{code=~"IntermediateExpiring|RotationFailed|VaultTokenExpiring"})
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The servers find {{ $labels.code }}. `caserver doctor` has the cause and the remedy."
          runbook_url: caserver/docs/reference/health.md#codes

      - alert: CaserverCheckWarns
        expr: >-
          group by (code) (
            caserver:findings{alert="CheckWarns"}
            unless (caserver:findings{code=~"NotChecked|SigningNotChecked"}
              and on () ALERTS{alertname=~"Caserver(NoLeader|ServerDown|ServerBehind)", alertstate="firing"})
            unless (caserver:findings{code="RevocationBlocked"}
              and on () (caserver:findings{alert=~"Holder.+"} or caserver:findings{code="HostsAway"}))
            unless (caserver:findings{code=~"HostsAway|RevocationBlocked"}
              and on () ALERTS{alertname="CaserverWorkloadAgentDown", alertstate="firing"})
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The servers warn of {{ $labels.code }}. `caserver doctor` has the cause and the remedy."
          runbook_url: caserver/docs/reference/health.md#codes

      - alert: CaserverReplaceSoon
        expr: >-
          min by (subject) (caserver_expiring_seconds{job="caserver"}) >= 86400 < 30 * 86400
          or on () group(caserver:findings{alert="ReplaceSoon"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Replace within 30 days: {{ or $labels.subject "see `caserver forecast`" }}.'
          runbook_url: caserver/docs/reference/roots.md#what-expires

      # This alert has no wait, so the finding waits for its subject: another server may be scraped earlier or later.
      - alert: CaserverReplaceNow
        expr: >-
          min by (subject) (caserver_expiring_seconds{job="caserver"}) < 86400
          or group(caserver:findings{alert="ReplaceNow"} and caserver:findings offset 2m)
            unless on () min_over_time(caserver_expiring_seconds{job="caserver"}[3m]) < 86400
        labels: {severity: critical}
        annotations:
          summary: 'Replace today: {{ or $labels.subject "see `caserver forecast`" }}.'
          runbook_url: caserver/docs/reference/roots.md#what-expires

      # The servers share the reports of the holders, so these three need no scrape of the hosts.
      # Each server names 20 holders at most; caserver_holders_failing and caserver_holders_at_risk count all.
      - alert: CaserverHolderFails
        expr: >-
          max by (service, holder, reason) (caserver_holder_fails{job="caserver"}) == 1
          or on () group(caserver:findings{alert="HolderFails"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ or $labels.service "A service" }} on {{ or $labels.holder "a host" }} reports {{ or $labels.reason "a failure" }}.'
          runbook_url: caserver/docs/runbooks/host-problem.md

      - alert: CaserverHolderAtRisk
        expr: >-
          min by (service, holder) (caserver_holder_breaks_in_seconds{job="caserver"}) >= 86400
          or on () group(caserver:findings{alert="HolderAtRisk"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ or $labels.service "A service" }} on {{ or $labels.holder "a host" }} lacks the present roots, and breaks
            {{ if $labels.holder }}in {{ $value | humanizeDuration }}{{ else }}later{{ end }}.
          runbook_url: caserver/docs/runbooks/host-problem.md

      - alert: CaserverHolderBreaks
        expr: >-
          min by (service, holder) (caserver_holder_breaks_in_seconds{job="caserver"}) < 86400
          or on () group(caserver:findings{alert="HolderBreaks"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ or $labels.service "A service" }} on {{ or $labels.holder "a host" }} lacks the present roots. It breaks within a
            day, or is broken.
          runbook_url: caserver/docs/runbooks/host-problem.md

  - name: caserver-workload
    interval: 15s
    rules:
      - alert: CaserverWorkloadAgentDown
        expr: up{job="caserver-workload"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The workload agent at {{ $labels.instance }} does not answer. Its leaves may expire unnoticed."
          runbook_url: caserver/docs/runbooks/host-problem.md

      - alert: CaserverWorkloadProblem
        expr: caserver_workload_problem{job="caserver-workload"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot keep the identity of {{ $labels.service }} up to date."
          runbook_url: caserver/docs/runbooks/host-problem.md

      - alert: CaserverWorkloadCommandFails
        expr: caserver_workload_commands{job="caserver-workload"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A service at {{ $labels.instance }} was not reloaded. It uses its former leaf and roots."
          runbook_url: caserver/docs/runbooks/host-problem.md

      # An agent renews a leaf before the last 45 % of its life. Older agents do not report that life, so it is estimated.
      # A short leaf would expire before the alerts above report a dead agent or a failed reload.
      - alert: CaserverWorkloadLeafExpires
        expr: >-
          caserver_workload_expiry_seconds{job="caserver-workload"} < 20 * 60
            <= 0.4 * (caserver_workload_lifetime_seconds or max_over_time(caserver_workload_expiry_seconds[30m]))
          or (last_over_time(caserver_workload_expiry_seconds{job="caserver-workload"}[30m]) < 20 * 60
            and on (job, instance) (up == 0 or caserver_workload_commands > 0))
          or (caserver_workload_expiry_seconds{job="caserver-workload"} < 86400 and caserver_workload_problem == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The leaf of {{ $labels.service }} at {{ $labels.instance }} is missing or expires soon."
          runbook_url: caserver/docs/runbooks/host-problem.md

  - name: caserver-signer
    interval: 15s
    rules:
      # A deleted pod leaves the targets, so the past day shows whether there should be a signer.
      - alert: CaserverSignerDown
        expr: count(last_over_time(up{job="caserver-signer"}[1d])) unless count(up{job="caserver-signer"} == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No signer answers. New pods wait, and running ones get neither leaves nor roots.
          runbook_url: caserver/docs/reference/pods.md#rotation-withdrawal-and-revocation

      - alert: CaserverSignerProblem
        expr: caserver_signer_problem{job="caserver-signer"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The part {{ $labels.part }} of the signer at {{ $labels.instance }} fails. See its log."
          runbook_url: caserver/docs/reference/metrics.md#signers

      - alert: CaserverPodWaits
        expr: max(caserver_signer_waited_seconds{job="caserver-signer"}) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A pod waits for its certificate. The log of the signer names it.
          runbook_url: caserver/docs/reference/pods.md#a-pod-waits
