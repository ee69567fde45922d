-- Durable flows.



-- Order by key.



-- Encryption at rest.



-- Workers over HTTP.



-- Failover.
