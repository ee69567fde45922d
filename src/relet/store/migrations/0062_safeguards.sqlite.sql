-- Stores what limits, budgets, encryption and webhooks need to stay safe. Older workers do not read these columns.

alter table relet.limit_rule add column declared text;
alter table relet.budget add column declared text;
alter table relet.budget_use add column unpriced_model text;
alter table relet.delivery add column is_orphaned integer not null default 0;
alter table relet.origin add column encrypted_at integer;
alter table relet.origin add column outbox_seen_at integer;
