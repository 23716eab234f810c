-- Deletes the ended shadows among the next 1000 fields of a ledger. Works on a server without free memory.
--
-- KEYS[1]  the marker of the namespace. It is written, but not changed, so that allkeys-* keeps it like the ledger
--
-- Returns 1 if the ledger has no shadow left, or else 0.

local is_empty = sweep(1000)
local nodes = redis.call('HMGET', KEYS[1], 'nodes')[1]

if nodes then
  redis.pcall('HSET', KEYS[1], 'nodes', nodes)
end

return is_empty and 1 or 0
