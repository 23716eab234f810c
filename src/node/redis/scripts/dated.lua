-- Reports a ledger that is not clean. Follows ledger.lua.

-- Returns the result of a vote, or of a read that relies on the ledger. Unless the ledger is clean, the reply is
-- {'ledger', its age in milliseconds, since, verdict, result}.
local function dated(result)
  if verdict == nil then
    read_ledger({}, 0)
  end
  if verdict == '1' or type(result) == 'table' and result.err then
    return result
  end
  -- A time in the future shows that the clock was set back.
  if has_written and (not since or tonumber(since) > micros) then
    since = integer(micros)
    redis.call('HSET', LEDGER, 'since', since)
  end
  local age = since and math.max(0, clock() - math.ceil(since / 1000)) or 0
  return { 'ledger', age, since, verdict, result }
end

