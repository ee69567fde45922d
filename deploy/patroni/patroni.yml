# The same on all three machines. Names, addresses and passwords come from PATRONI_* variables.
scope: relet

bootstrap:
  dcs: # read once, when the cluster is made; later: patronictl edit-config
    ttl: 20 # seconds until a silent primary is replaced; Patroni's minimum
    loop_wait: 2
    retry_timeout: 6
    primary_start_timeout: 0 # after a crash, fail over and do not wait for recovery
    synchronous_mode: true # only a standby that has every acknowledged commit is promoted
    synchronous_mode_strict: true # without a standby, commits wait
    postgresql:
      use_pg_rewind: true # a former primary rejoins by itself
      remove_data_directory_on_rewind_failure: true
      remove_data_directory_on_diverged_timelines: true
      parameters:
        synchronous_commit: "on"
        max_connections: 200
        max_slot_wal_keep_size: 4GB # a standby that stays away must not fill the disk
  initdb:
    - encoding: UTF8
    - data-checksums

postgresql:
  authentication:
    superuser:
      username: postgres
    replication:
      username: replicator
  pg_hba:
    - local all all peer
    - host all all samenet scram-sha-256
    - host replication replicator samenet scram-sha-256

watchdog:
  mode: automatic # resets a primary whose Patroni has died, where the device can be opened
  device: /dev/watchdog
