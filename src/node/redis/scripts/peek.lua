-- Like `get` in ledger.lua, with GETRANGE and PTTL. Other programs may store values of many megabytes. All values of this library end before `last`.
local function peek(key, last)
  local left = redis.call('PTTL', key)
  if left ~= -2 then
    return redis.call('GETRANGE', key, 0, last), left
  end
  local value, left = shadow(key)
  return value and string.sub(value, 1, last + 1), left or -2
end

