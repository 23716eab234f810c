-- Reads and writes the ledger of a namespace. Precedes each script that needs it. protocol/ledger.rs has the rules.
--
-- KEYS[last]  the ledger: a hash without an expiry
--
-- =KEY     the shadow of a key: its end (server time in milliseconds), a space, and its value
-- since    when the ledger began (server time in microseconds). It has lost no shadow since then
-- clean    the verdict: '1' if no earlier ledger can have been evicted, or else '0'
-- witness  see header.lua
-- cursor   where the next sweep continues
--
-- A server without free memory refuses only the first write of a script. So a shadow is written behind another write.

-- Remove the additional key: the other script depends on their number.
local LEDGER = table.remove(KEYS)
local micros, now, verdict, since, has_written, last_ttl, last_end

-- Some versions would pass a large number with an exponent.
local function integer(number)
  return string.format('%.0f', number)
end

-- Returns the time in milliseconds. If TIME is refused, this writes, and reads the time from the expiry of a key.
local function clock()
  if not now then
    local time = redis.pcall('TIME')
    if time.err then
      local key, far = LEDGER .. ':clock', 2 ^ 52
      redis.call('PEXPIRE', key, 1)
      redis.call('SET', key, '', 'PXAT', integer(far))
      micros = (far - redis.call('PTTL', key)) * 1000
      redis.call('DEL', key)
    else
      micros = time[1] * 1000000 + time[2]
    end
    now = math.floor(micros / 1000)
  end
  return now
end

-- Returns the entries of the first `count` keys, and their fields.
local function read_ledger(keys, count)
  local fields = {}
  for i = 1, count do
    fields[i] = '=' .. keys[i]
  end
  local entries = redis.call('HMGET', LEDGER, 'clean', 'since', unpack(fields))
  verdict, since = table.remove(entries, 1), table.remove(entries, 1)
  return entries, fields
end

-- Returns the value and the remaining time of an entry, or false if it is missing or has ended.
local function live(entry)
  local space = entry and string.find(entry, ' ', 1, true)
  local left = space and string.sub(entry, 1, space - 1) - clock()
  if left and left >= 0 then
    return string.sub(entry, space + 1), left
  end
  return false
end

local function shadow(key)
  return live(read_ledger({ key }, 1)[1])
end

-- Like GET, but a missing key has the value of its shadow.
local function get(key)
  return redis.call('GET', key) or shadow(key)
end

-- Deletes the ended shadows among the next `count` fields. Returns whether the ledger has no shadow left, and whether one had ended.
local function sweep(count)
  local cursor = redis.call('HMGET', LEDGER, 'cursor')[1] or '0'
  local page = redis.call('HSCAN', LEDGER, cursor, 'COUNT', count)
  local fields, is_empty, has_deleted = page[2], cursor == '0' and page[1] == '0', false
  for i = 1, #fields, 2 do
    if string.sub(fields[i], 1, 1) == '=' then
      if live(fields[i + 1]) then
        is_empty = false
      else
        redis.call('HDEL', LEDGER, fields[i])
        has_deleted = true
      end
    end
  end
  -- Also if it is the same: the policy allkeys-lrm evicts what is not written. HDEL changes nothing, but counts as a write.
  if fields[1] or cursor ~= '0' then
    redis.call('HDEL', LEDGER, '')
    redis.call('HSET', LEDGER, 'cursor', page[1])
  end
  return is_empty, has_deleted
end

-- Stores a list of fields, each followed by its entry. Returns an error if the server refuses that.
local function try_to_write(shadows)
  local added = redis.pcall('HSET', LEDGER, unpack(shadows))
  if type(added) == 'table' then
    return added
  end
  has_written = true
  -- If a sample has an ended shadow, two fields are examined for each new one. So at most about half of them have ended.
  if micros % 127 < added and select(3, pcall(sweep, 16)) then
    pcall(sweep, 2 * math.max(127, added))
  end
end

-- The second call raises the error in the form that this server uses.
local function write_ledger(shadows)
  if shadows[1] and try_to_write(shadows) then
    redis.call('HSET', LEDGER, unpack(shadows))
  end
end

local function entry(value, ttl)
  -- Formatting a number takes as long as a command, and the locks of a batch have the same ttl.
  if ttl ~= last_ttl then
    last_ttl, last_end = ttl, integer(clock() + ttl)
  end
  return last_end .. ' ' .. value
end

local function set_shadow(key, value, ttl)
  write_ledger({ '=' .. key, entry(value, ttl) })
end

local function delete(key)
  redis.call('DEL', key)
  redis.call('HDEL', LEDGER, '=' .. key)
end

