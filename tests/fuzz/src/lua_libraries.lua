-- The checks of lua_libraries.rs. A check raises an error if a property does not hold. It returns
-- true if the library has accepted the data.

local library, format, data = unpack(ARGV)
local checks = {}

-- Compares numbers to `digits` significant digits, and tables down to `depth` levels. Entries
-- whose key is a table are skipped.
local function same(a, b, digits, depth)
  if type(a) == "number" and type(b) == "number" then
    local layout = "%." .. digits .. "g"
    return a == b or (a ~= a and b ~= b) or layout:format(a) == layout:format(b)
  elseif type(a) ~= "table" then
    return a == b
  elseif depth == 0 then
    return true
  elseif type(b) ~= "table" then
    return false
  end
  for key, value in pairs(a) do
    if type(key) ~= "table" and not same(value, b[key], digits, depth - 1) then return false end
  end
  for key in pairs(b) do
    if type(key) ~= "table" and a[key] == nil then return false end
  end
  return true
end

function checks.cjson()
  local decoded, value = pcall(cjson.decode, data)
  -- `decode` accepts NaN and infinity, but `encode` does not.
  local encoded, text = pcall(cjson.encode, value)
  if not (decoded and encoded) then return false end
  assert(same(value, cjson.decode(text), 14, 100), "the value has changed")
  return true
end

-- Whether a table that is `depth` levels below `value` is used as a key.
local function has_table_key(value, depth)
  if type(value) ~= "table" then return false end
  for key, element in pairs(value) do
    if depth == 1 then
      if type(key) == "table" then return true end
    elseif has_table_key(key, depth - 1) or has_table_key(element, depth - 1) then
      return true
    end
  end
  return false
end

function checks.cmsgpack()
  local decoded, _, value = pcall(cmsgpack.unpack_one, data)
  -- As in Redis, `pack` replaces tables below 16 levels by nil, which `unpack` rejects as a key.
  local encoded, bytes = pcall(cmsgpack.pack, value)
  if not (decoded and encoded) or has_table_key(value, 16) then return false end
  assert(same(value, cmsgpack.unpack(bytes), 17, 15), "the value has changed")
  return true
end

function checks.struct()
  local values = {pcall(struct.unpack, format, data)}
  if not table.remove(values, 1) then return false end
  local position = table.remove(values)
  local has_size, size = pcall(struct.size, format)
  assert(not has_size or size == position - 1, "`size` and `unpack` disagree")
  local encoded, bytes = pcall(struct.pack, format, unpack(values))
  -- `c0` consumes the preceding value, and integers beyond 2^53 are rounded.
  if not encoded or format:find("c0") then return true end
  local copy = {struct.unpack(format, bytes)}
  for index, value in ipairs(values) do
    local is_rounded = type(value) == "number" and math.abs(value) > 2 ^ 53
    assert(is_rounded or same(value, copy[index], 17, 0), "the value has changed")
  end
  return true
end

function checks.bit()
  if #data < 16 then return false end
  local x, y = struct.unpack("<dd", data)
  local bits = bit.tobit(x)
  assert(bit.bxor(bit.bxor(x, y), y) == bits, "bxor")
  assert(bit.bnot(bit.band(x, y)) == bit.bor(bit.bnot(x), bit.bnot(y)), "band, bor and bnot")
  assert(bit.ror(bit.rol(x, y), y) == bits and bit.bswap(bit.bswap(x)) == bits, "rotation")
  assert(bit.lshift(bit.rshift(x, y), y) == bit.lshift(bit.arshift(x, y), y), "shifts")
  assert(bit.tobit(tonumber(bit.tohex(x), 16)) == bits and #bit.tohex(x, y) <= 8, "tohex")
  return true
end

function checks.patterns()
  pcall(string.gsub, data, format, data:sub(-3))
  pcall(function() for _ in string.gmatch(data, format) do end end)
  local searched, first, last = pcall(string.find, data, format)
  local matched, capture = pcall(string.match, data, format)
  -- `find` searches for a pattern without special characters literally, including any NUL.
  if not (searched and matched) or string.match(format, "%z") then return false end
  assert((first == nil) == (capture == nil), "`find` and `match` disagree")
  assert(first == nil or (type(first) == "number" and last <= #data), "the match is out of bounds")
  return true
end

return checks[library]()
