# Example alert rules for Prometheus. They expect the job name "talos". See monitor.md.
groups:
  - name: talos
    rules:
      - alert: TalosNodeDown
        expr: up{job="talos"} == 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not respond: read its console"
      - alert: TalosMetricsStale
        expr: changes(talos_metrics_update_time_seconds[5m]) == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "machined on {{ $labels.instance }} does not update its metrics"
      - alert: TalosProblem
        expr: talos_problem_start_time_seconds
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $labels.code }}: run talosctl why"
      - alert: TalosServiceDown
        expr: talos_service_up == 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }} on {{ $labels.instance }} is down: run talosctl why"
      - alert: TalosCaExpires
        expr: talos_certificate_expiry_time_seconds{kind="ca"} - time() < 60 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.certificate }} expires within 60 days: run talosctl rotate-ca"
      # Nodes renew a certificate long before the last twentieth of its lifetime.
      - alert: TalosCertificateNotRenewed
        expr: >-
          talos_certificate_expiry_time_seconds{kind="leaf"} - time()
          < (talos_certificate_expiry_time_seconds - talos_certificate_start_time_seconds) / 20
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.certificate }} expires soon: run talosctl why"
      - alert: TalosUpgradeRolledBack
        expr: talos_upgrade_state{state="rolledBack"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs its old release again: run talosctl get upgradestatus"
