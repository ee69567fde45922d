-- Lets a limited role enqueue again. A database's default privileges may not include this grant.
grant execute on function relet.begins_to_hold to public;
