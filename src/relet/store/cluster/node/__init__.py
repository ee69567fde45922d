"""The process `relet cluster node`: runs etcd and keeps the copy of its machine up to date."""
