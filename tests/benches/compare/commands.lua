-- Creates the fixtures of `commands.txt` with ARGV[1] elements, and returns their names. ARGV[2] is
-- the value of a string.
local size, value = tonumber(ARGV[1]), ARGV[2]
local call = redis.call

call('SET', 'string', value)
call('SET', 'string2', string.reverse(value))
call('SETRANGE', 'zeros', #value - 1, '\1')
call('SET', 'text', string.sub(value, 1, 1000))
call('SET', 'text2', string.reverse(string.sub(value, 1, 1000)))
call('SET', 'number', 100)

for n = 1, size do
  -- The second key of a type shares half of its elements with the first.
  local shifted = n + size / 2
  local element, other = 'e' .. n, 'e' .. shifted
  call('RPUSH', 'list', element)
  call('RPUSH', 'numbers', math.random(1000000))
  call('HSET', 'hash', element, n)
  call('HSETEX', 'expiring', 'EX', 100000 + n, 'FIELDS', 1, element, n)
  call('SADD', 'set', element)
  call('SADD', 'set2', other)
  call('SADD', 'integers', n)
  call('SADD', 'integers2', shifted)
  call('ZADD', 'zset', n, element)
  call('ZADD', 'zset2', math.random(), other)
  call('ZADD', 'lexical', 0, element)
  call('GEOADD', 'geo', 10 + math.random(), 50 + math.random(), element)
  call('PFADD', 'hll', element)
  call('PFADD', 'hll2', other)
  call('XADD', 'stream', n .. '-1', 'field', element)
end

call('XGROUP', 'CREATE', 'stream', 'idle', 0)
call('XGROUP', 'CREATE', 'stream', 'busy', 0)
call('XREADGROUP', 'GROUP', 'busy', 'consumer', 'STREAMS', 'stream', '>')
return call('KEYS', '*')
