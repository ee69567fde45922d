-- Encryption at rest.

-- name: encryption_required
-- Return a row if the store is encrypted. This is an update, because a caller's transaction that has read first would
-- not wait for the write lock.
update relet.origin set encrypted_at = encrypted_at where encrypted_at is not null returning 1;
