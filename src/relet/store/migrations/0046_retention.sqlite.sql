-- Records each worker's retention, which older workers ignore.

-- The worker's `keep_…` settings as JSON. Null for older workers, and once they have lapsed.
alter table relet.session add column retention text;
