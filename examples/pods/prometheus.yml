# The alerts expect this job name. Fixed targets keep their `instance` when a pod is replaced, and
# raise QuorumdDown for a voter that has no running pod, which service discovery would drop.
scrape_configs:
  - job_name: quorumd
    scrape_interval: 15s
    static_configs:
      - targets:
          - quorumd-0.voters.quorumd.svc:7402
          - quorumd-1.voters.quorumd.svc:7402
          - quorumd-2.voters.quorumd.svc:7402

rule_files: [quorumd.rules.yml]
