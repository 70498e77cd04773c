# Prometheus alerting rules for `socialweb-computer serve` and `bidder run`.
# docs/operations/monitoring.md describes the metrics.
# The rules assume that the scrape job is named `socialweb`. Adjust the thresholds to your hardware.
groups:
  - name: socialweb-server
    rules:
      - alert: SocialwebDown
        expr: up{job="socialweb"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not respond, or the scrape credential is no longer valid."
      - alert: SocialwebApiErrors
        # Tenants' Pods and extension API servers determine the results of the excluded requests.
        expr: |
          sum by (instance) (rate(socialweb_api_requests_total{code=~"5..",verb!="connect",resource!="other"}[5m]))
            / sum by (instance) (rate(socialweb_api_requests_total{verb!="connect",resource!="other"}[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 5% of API requests fail. Check the server's log; a tenant's broken webhook can also cause this.
      - alert: SocialwebApiSlow
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (
            rate(socialweb_api_request_duration_seconds_bucket{origin="client",verb="get"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The 99th percentile of get requests exceeds one second.
      - alert: SocialwebOverloaded
        expr: socialweb_queue_delay_seconds > 0.25
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The server is overloaded, and neither rents nor replaces nodes. Give it more CPUs, or add a replica.
      - alert: SocialwebFileDescriptorsLow
        expr: process_open_fds{job="socialweb"} / process_max_fds{job="socialweb"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The server uses more than 80% of its file descriptors. Raise its hard limit.
      - alert: SocialwebStoreErrors
        expr: increase(socialweb_store_errors_total{reason=~"out_of_space|failed"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Store operations fail ({{ $labels.reason }}). Check the free space and the server's log."
      - alert: SocialwebStoreSlow
        expr: |
          histogram_quantile(0.99, rate(socialweb_store_operation_duration_seconds_bucket{operation="commit"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The 99th percentile of commits exceeds 250 ms. Check the store's disk.
      - alert: SocialwebControllerBacklog
        expr: min_over_time(socialweb_workqueue_depth[10m]) > 100
        labels: {severity: warning}
        annotations:
          summary: "The controller {{ $labels.controller }} has had more than 100 waiting keys for ten minutes."
      - alert: SocialwebServingCertificateExpiring
        expr: socialweb_serving_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: The serving certificate was not renewed, and expires within 14 days.
      - alert: SocialwebKeyRotationUnfinished
        expr: time() - (socialweb_pki_rotation_start_timestamp_seconds > 0) > 30 * 86400
        labels: {severity: info}
        annotations:
          summary: "The old {{ $labels.key }} is still trusted after 30 days. See `socialweb-computer admin pki status`."
      - alert: SocialwebCertificateOrdersFailing
        expr: socialweb_certificates_failing{holder="operator"} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The server cannot obtain a certificate. `socialweb-computer doctor` shows the cause.
      - alert: SocialwebPublicCertificateExpiring
        expr: (socialweb_certificate_expiry_timestamp_seconds{holder=~"operator|file"} > 0) - time() < 7 * 86400
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: A public certificate expires within 7 days. Run `socialweb-computer doctor`.
  - name: socialweb-backups
    rules:
      - alert: SocialwebBackupOverdue
        # This also fires if no backup has ever succeeded.
        expr: time() - socialweb_backup_last_success_timestamp_seconds > 2 * (socialweb_backup_interval_seconds > 0)
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: No backup has succeeded for twice the interval. `socialweb-computer doctor` shows the last error.
      - alert: SocialwebContinuousBackupBehind
        expr: time() - (socialweb_backup_continuous_timestamp_seconds > 0) > 300
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The continuous backup is more than 5 minutes behind. `socialweb-computer doctor` shows the cause.
      - alert: SocialwebBackupsFailing
        expr: increase(socialweb_backup_failures_total[6h]) > 0
        labels: {severity: info}
        annotations:
          summary: "The operation {{ $labels.operation }} on the backups has failed. Run `socialweb-computer doctor`."
      - alert: SocialwebBackupIncomplete
        expr: socialweb_backup_omitted_files > 0
        labels: {severity: warning}
        annotations:
          summary: The last backup lacks volumes or logs. `socialweb-computer admin backup list` shows the causes.
      - alert: SocialwebBackupDamaged
        expr: socialweb_backup_damaged_backups > 0
        labels: {severity: warning}
        annotations:
          summary: Backups are damaged. `socialweb-computer admin backup verify` names the files.
  - name: socialweb-nodes
    rules:
      - alert: SocialwebNodesFailing
        expr: increase(socialweb_node_claim_transitions_total{phase=~"Failed|Declined"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "Requests for nodes end as {{ $labels.phase }}. Check `socialweb-computer host check` and the capacity."
      - alert: SocialwebWakesFailing
        expr: increase(socialweb_cluster_transitions_total{phase="WakeFailed"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: Sleeping clusters fail to wake. `socialweb-computer cluster get` shows each reason.
      - alert: SocialwebRentalsFailing
        expr: increase(socialweb_market_contract_outcomes_total{outcome!~"complete|terminated"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "Contracts end with {{ $labels.outcome }}. Check the relays and the bidders."
      - alert: SocialwebBidderTerminationStuck
        expr: min_over_time(socialweb_market_bids{phase="Terminating"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The bidder has been terminating VMs for 15 minutes. Check `socialweb-computer bidder status`.
