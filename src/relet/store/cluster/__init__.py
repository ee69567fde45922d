"""A SQLite database replicated on three nodes through a log in etcd."""
