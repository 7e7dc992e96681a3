# One agent that is server and client, with its log on disk. It calls nothing but itself.
bind_addr            = "127.0.0.1"
disable_update_check = true
log_level            = "WARN"

advertise {
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}

consul {
  auto_advertise   = false
  client_auto_join = false
  server_auto_join = false
}

server {
  enabled          = true
  bootstrap_expect = 1
}

client {
  enabled           = true
  network_interface = "lo"
  # Some virtual machines do not tell their frequency.
  cpu_total_compute = 10000
  # With the default of 50, the client would collect garbage during the measurement.
  gc_max_allocs = 1000
  options = {
    "driver.allowlist" = "raw_exec"
    # Other fingerprinters call Consul, Vault and the metadata services of clouds.
    "fingerprint.allowlist" = "arch,cgroup,cpu,host,memory,network,nomad,signal,storage"
  }
}

plugin "raw_exec" {
  config {
    enabled = true
  }
}
