-- Returns the score of a waiter that asks for a reservation. Precedes the scripts that call it.
--
-- since   when the waiter began to wait, in microseconds on the clock of this server
-- ticket  the same on the clock that all clients use; or '' to take `since`
-- flags   the window in steps of 32 ms (1 to 63), plus 64 if the waiter cannot be notified
--
-- The flags replace the lowest 7 bits of the ticket, and the fraction .5 tells this score from that of a waiter that is only notified. So
-- a client has one entry, and its channel is all that a notification needs.

local function score(since, ticket, flags)
  ticket = tonumber(ticket) or since
  return integer(ticket - ticket % 128 + flags) .. '.5'
end

