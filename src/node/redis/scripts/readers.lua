-- Acquires, extends or releases a lock for one of its readers. protocol/readers.rs has the rules.
--
-- KEYS[1]  lock key
-- KEYS[2]  readers: their values, sorted by their ends (server time in milliseconds)
-- KEYS[3]  optional. For 'acquire': the gate; an admitted reader has none. For 'release': wait list
-- KEYS[4]  for 'acquire', optional: wait list
-- ARGV[1]  'acquire', 'extend', 'restore' (extend, and add a missing reader again) or 'release'
-- ARGV[2]  value of this reader
-- ARGV[3]  its remaining time, in milliseconds. Not used by 'release'
--
-- Returns -1 if the lock key has another value, or if a new reader must wait. Otherwise, 'release' returns what release.lua does, and the
-- others what extend.lua does.

local READERS = '00000000000000000000000000000000:readers'
local lock, readers, action, reader = KEYS[1], KEYS[2], ARGV[1], ARGV[2]

-- Before Redis 7.2, the error does not name the missing permission.
local function call(name, ...)
  local reply = redis.pcall(name, ...)
  if type(reply) ~= 'table' or not reply.err then
    return reply
  elseif string.find(reply.err, "can't run this command", 1, true) then
    error('ACL failure in script: readers need +' .. string.lower(name), 0)
  end
  return redis.call(name, ...)
end

-- Some versions would pass a large number with an exponent.
local function integer(number)
  return string.format('%.0f', number)
end

local value = redis.call('GET', lock)

if value and value ~= READERS then
  return -1
end

if action == 'acquire' then
  if KEYS[3] and redis.call('GETRANGE', KEYS[3], -6, -1) == ':write' or KEYS[4] and redis.pcall('EXISTS', KEYS[4]) == 1 then
    return -1
  end
  -- Changes nothing. A server without free memory refuses only the first write of a script.
  call('ZADD', readers, 'XX', 0, '')
end

local time = call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)

-- Like DEL. A user without this permission must fail before a reader is added.
if not value then
  call('PEXPIRE', readers, 0)
end

-- ZREM also runs if no reader has expired, so that a user who could not release the lock does not get it.
repeat
  local expired = call('ZRANGE', readers, '-inf', integer(now), 'BYSCORE', 'LIMIT', 0, 1000)
  call('ZREM', readers, '', unpack(expired))
until #expired < 1000

local result

if action == 'release' then
  result = call('ZREM', readers, reader)
else
  -- Like ZSCORE, without another permission.
  result = call('ZADD', readers, 'XX', 'INCR', 0, reader) and 1 or 2
  if result == 2 and action == 'extend' then
    return 0
  end
  call('ZADD', readers, 'GT', integer(now + ARGV[3]), reader)
end

local latest = tonumber(call('ZRANGE', readers, -1, -1, 'WITHSCORES')[2])

if latest then
  call('PEXPIRE', readers, integer(latest - now + 1))
  redis.call('SET', lock, READERS, 'PXAT', integer(latest))
  return result
end

redis.call('DEL', lock)

-- As in release.lua, but the waiter stays in the list, and can be a writer of this client.
for _ = 1, KEYS[3] and 10000 or 0 do
  local first = redis.pcall('ZRANGE', KEYS[3], 0, 0)[1]
  if not first then
    break
  end
  local listeners = redis.pcall('PUBLISH', first, KEYS[3])
  if type(listeners) == 'number' and listeners > 0 then
    return result * 2
  end
  redis.pcall('ZREM', KEYS[3], first)
end

return result
