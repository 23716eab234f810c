-- Reads and writes the header of a ledger. protocol/voter/witness.rs has the rules.
--
-- ARGV[1]  what to do before the read:
--            'read'       nothing
--            'create'     store the witness ARGV[2], and begin the ledger again, unless it has a witness
--            'replace'    the same, also if it has one. The ledger then looks ARGV[3] milliseconds old
--            'judge'      store the verdict ARGV[3], if the ledger has none, and still has the `since` ARGV[2]
--            'bootstrap'  store the verdict that the ledger is clean
--
-- Returns {{witness, since, verdict}, {seconds, microseconds}}, like HMGET and TIME.

local action = ARGV[1]

local function read()
  return redis.call('HMGET', LEDGER, 'witness', 'since', 'clean')
end

local header = read()
clock()

if action == 'replace' or action == 'create' and not header[1] then
  -- The verdict stays. A ledger that SWAPDB has brought can be old, so its age does not.
  redis.call('HSET', LEDGER, 'witness', ARGV[2], 'since', integer(micros - ARGV[3] * 1000))
elseif action == 'judge' and header[2] == ARGV[2] and not header[3] then
  redis.call('HSET', LEDGER, 'clean', ARGV[3])
elseif action == 'bootstrap' then
  redis.call('HSET', LEDGER, 'clean', '1', 'since', header[2] or integer(micros))
end

return { read(), { integer(math.floor(micros / 1000000)), integer(micros % 1000000) } }
