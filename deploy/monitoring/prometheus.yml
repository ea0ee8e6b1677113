# Add this to the configuration of Prometheus, with your addresses; see `caserver help monitoring`.
# Alerts and dashboard depend on the names of the jobs.
rule_files:
  - caserver-alerts.yml

scrape_configs:
  - job_name: caserver
    scrape_interval: 15s
    scheme: https
    metrics_path: /v1/agent/metrics
    params:
      format: [prometheus]
    authorization:
      credentials_file: caserver.token
    tls_config:
      ca_file: caserver-https-ca.pem
    static_configs:
      # Every server, not a load balancer: each one reports its own problems.
      - targets: ["ca1:8501", "ca2:8501", "ca3:8501"]

  - job_name: caserver-workload
    scrape_interval: 15s
    static_configs:
      # metrics_addr of every workload agent
      - targets: ["host1:8510", "host2:8510"]

  # With a signer for pods, and a Prometheus in its cluster:
  # - job_name: caserver-signer
  #   scrape_interval: 15s
  #   kubernetes_sd_configs:
  #     - role: pod
  #       namespaces: {names: [caserver]}
  #       selectors: [{role: pod, label: app=caserver-signer}]
