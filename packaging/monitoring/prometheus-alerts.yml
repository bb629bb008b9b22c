# Alert rules for Carousel. They expect one scrape job per cluster, with a name that starts with "carousel". See docs/operate/monitoring.md.
groups:
  - name: carousel
    rules:
      - alert: CarouselNodeDown
        expr: up{job=~"carousel.*"} == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          description: Restart the node with its data directory. If it runs, check admin-port and the scrape's password.

      - alert: CarouselSlotsDown
        expr: min by (job) (carousel_slots_down) > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} slots of {{ $labels.job }} have no primary or no write quorum."
          description: Run 'cluster-admin status' for the reason.

      - alert: CarouselNoLease
        expr: carousel_lease_remaining_seconds == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} gets no lease from the config group."
          description: The node is cut off, or most voters are down. Without a majority of voters there is no failover.

      - alert: CarouselPossibleDataLoss
        expr: max by (job) (increase(carousel_data_loss_events_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Slots of {{ $labels.job }} were recovered from too few intact copies."
          description: Acknowledged writes may be lost. 'cluster-admin status' gives the number of slots.

      - alert: CarouselLogFailing
        expr: redis_aof_last_write_status{job=~"carousel.*"} == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its log, and refuses writes."
          description: Check the free space and the health of its disk.

      - alert: CarouselCheckpointFailing
        expr: redis_rdb_last_bgsave_status{job=~"carousel.*"} == 0 or redis_aof_last_bgrewrite_status{job=~"carousel.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last checkpoint of {{ $labels.instance }} failed."
          description: The node's log gives the reason. Check the free space of its disk.

      - alert: CarouselSlotsUnderReplicated
        expr: max by (job) (carousel_slots_under_replicated) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} slots of {{ $labels.job }} have too few reachable copies."
          description: Restart or replace the missing nodes, or check the network between the nodes.

      - alert: CarouselNodeProblem
        expr: carousel_problem > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a problem: {{ $labels.kind }}."
          description: Run 'cluster-admin status' for the details. Do not stop other nodes until the problem is gone.

      - alert: CarouselSlotsLackingCopy
        expr: sum by (job) (carousel_slots_lacking_copy) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} slots of {{ $labels.job }} lack an up-to-date copy."
          description: Another failure may take them down. Run 'cluster-admin status' to find the node that is behind.

      - alert: CarouselFailover
        expr: max by (job) (increase(carousel_failovers_total[10m])) > 0
        labels: {severity: info}
        annotations:
          summary: "A node of {{ $labels.job }} has failed over in the last 10 minutes."
          description: The web console and the nodes' logs name the node.

      - alert: CarouselReplicaLagging
        expr: max by (job, replica) (carousel_replica_lag_seconds) > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.replica }} is {{ $value | humanizeDuration }} behind its primaries."
          description: Check its processor load, disk and network.

      # An outage delays only one request of each connection, so this rule counts requests instead of taking a percentile.
      # Prometheus 3 stores the bound as "1.0".
      - alert: CarouselClientsStalled
        expr: >-
          sum by (job) (increase(carousel_request_duration_seconds_bucket{le="+Inf"}[5m]))
          - sum by (job) (increase(carousel_request_duration_seconds_bucket{le=~"1|1[.]0"}[5m])) >= 5
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | printf "%.0f" }} requests to {{ $labels.job }} have taken more than a second in the last 5 minutes.'
          description: Look for a failover, a broken link or a slow command in the web console, and run 'cluster-admin status'.

      - alert: CarouselSlowRequests
        expr: >-
          (histogram_quantile(0.99, rate(carousel_request_duration_seconds_bucket[5m])) > 0.1
          or histogram_quantile(0.9, rate(carousel_request_duration_seconds_bucket[5m])) > 0.025)
          and ignoring (le) rate(carousel_request_duration_seconds_bucket{le="+Inf"}[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Many requests of the clients of {{ $labels.instance }} take {{ $value | humanizeDuration }} or more."
          description: Check its links to the other nodes, the load of the primaries, and the slow log.

      - alert: CarouselSlowCommits
        expr: histogram_quantile(0.99, rate(carousel_commit_wait_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the commits on {{ $labels.instance }} take {{ $value | humanizeDuration }} or more."
          description: Check the disks of the node and its replicas, and the network between them.

      - alert: CarouselDiskSlow
        expr: histogram_quantile(0.5, rate(carousel_disk_sync_seconds_bucket[5m])) > 0.025
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Half of the syncs of {{ $labels.instance }} take {{ $value | humanizeDuration }} or more."
          description: Its disk is slow, and writes wait for it whenever they need its copy. Move other programs off it, or replace it.

      - alert: CarouselMoveStuck
        expr: max by (job) (carousel_move_slots_remaining > 0 and changes(carousel_move_slots_remaining[15m]) == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No slot of {{ $labels.job }} has moved for 20 minutes, and {{ $value }} remain."
          description: Run 'cluster-admin status', and check for nodes that are down and for a low bandwidth limit.

      - alert: CarouselMemoryNearlyFull
        expr: >-
          redis_memory_used_dataset_bytes / (carousel_memory_data_max_bytes > 0) > 0.9
          and on (job, instance) redis_instance_info{maxmemory_policy="noeviction"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory for data."
          description: At 100 % it refuses writes. Raise maxmemory or add a node.

      - alert: CarouselRejectingClients
        expr: increase(redis_rejected_connections_total{job=~"carousel.*"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused connections."
          description: Check maxclients, the limit of open files and protected-mode.

      - alert: CarouselCertificateExpiring
        expr: carousel_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: Replace its files, and reload them with CONFIG SET tls-cert-file.

      - alert: CarouselArchiveStale
        expr: time() - max by (job) (max_over_time(carousel_archive_moment_timestamp_seconds[7d]) > 0) > 300
        labels: {severity: warning}
        annotations:
          summary: "The last moment of the archive of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
          description: Times after it cannot be restored. Check 'cluster-admin archive', its disk, and whether slots are down.

      - alert: CarouselBackupStale
        # For one backup a day. Change the 26 hours to suit your schedule.
        expr: time() - max by (job) (max_over_time(carousel_backup_moment_timestamp_seconds[7d]) > 0) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
          description: Check the output of the job that runs 'cluster-admin backup', and its bucket or disk.

      - alert: CarouselStandbyStale
        expr: time() - max by (job) (max_over_time(carousel_standby_moment_timestamp_seconds[7d]) > 0) > 60
        labels: {severity: warning}
        annotations:
          summary: "The last moment of the standby of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
          description: A promotion would lose all later writes. Check 'cluster-admin standby', the link, and whether slots are down.
