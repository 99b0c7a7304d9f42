-- Builds the sandbox in which scripts run. Takes the table of host functions, and returns the error
-- handler and the function that loads a library.

local host = ...
local readonly, location, is_flag = host.readonly, host.location, host.is_flag
local _G, setfenv = _G, setfenv

-- Globals

local allowed = {}
for name in ([[
  _G _VERSION assert collectgarbage coroutine error gcinfo getmetatable ipairs load loadstring math
  next pairs rawequal rawget rawset select setmetatable string table tonumber tostring type unpack
  xpcall
]]):gmatch("%S+") do
  allowed[name] = true
end
for name in pairs(_G) do
  if not allowed[name] then _G[name] = nil end
end

pcall, os, redis, server = host.pcall, host.os, host.redis, host.redis
for name, library in pairs(host.libraries) do _G[name] = library end
for name, replacement in pairs(host.math) do math[name] = replacement end

local function is_single_string(...)
  return select("#", ...) == 1 and type((...)) == "string"
end

function redis.status_reply(...)
  if not is_single_string(...) then return {err = "ERR wrong number or type of arguments"} end
  return {ok = (...)}
end

function redis.error_reply(...)
  if not is_single_string(...) then return {err = "ERR wrong number or type of arguments"} end
  -- Truncate at the first NUL byte, like a C string.
  local message = (...):sub(1, ((...):find("\0", 1, true) or 0) - 1)
  message = message:gsub("^%-", ""):gsub("[\r\n]+$", "")
  if not message:find(" ", 1, true) then message = "ERR " .. message end
  return {err = message}
end

-- The metatable of tables in which a missing field is an error.
local strict_metatable = readonly {
  __index = function(_, name)
    if type(name) ~= "string" and type(name) ~= "number" then
      error("Second argument to luaProtectedTableError must be a string or number", 2)
    end
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
  end,
}

setmetatable(_G, strict_metatable)
readonly(getmetatable(""))
for _, value in pairs(_G) do -- This includes `_G` itself.
  if type(value) == "table" then readonly(value) end
end

-- Turns an error into a table, and adds its source name and line.
local function error_handler(err)
  if type(err) ~= "table" then err = {err = "ERR " .. tostring(err)} end
  local source, line = location()
  -- A script can raise a read-only table.
  if source and pcall(rawset, err, "source", source) then rawset(err, "line", line) end
  return err
end

-- Function libraries

local function reject(message)
  error {err = "ERR " .. message}
end

local function coerce_to_string(value)
  if type(value) == "string" or type(value) == "number" then return tostring(value) end
end

local function parse_flags(flag_names)
  if type(flag_names) ~= "table" then
    reject("flags argument to redis.register_function must be a table representing function flags")
  end
  local flags = {}
  for index, flag in ipairs(flag_names) do
    flags[index] = (coerce_to_string(flag) or ""):lower()
    if not is_flag(flags[index]) then reject("unknown flag given") end
  end
  return flags
end

local function parse_named_arguments(arguments)
  if type(arguments) ~= "table" then
    reject("calling redis.register_function with a single argument is only applicable to Lua "
      .. "table (representing named arguments).")
  end
  local definition = {flags = {}}
  for key, value in pairs(arguments) do
    key = coerce_to_string(key)
      or reject("named argument key given to redis.register_function is not a string")
    key = key:lower()
    if key == "function_name" or key == "description" then
      definition[key] = coerce_to_string(value)
        or reject(key .. " argument given to redis.register_function must be a string")
    elseif key == "callback" then
      if type(value) ~= "function" then
        reject("callback argument given to redis.register_function must be a function")
      end
      definition.callback = value
    elseif key == "flags" then
      definition.flags = parse_flags(value)
    else
      reject("unknown argument given to redis.register_function")
    end
  end
  if not definition.function_name then
    reject("redis.register_function must get a function name argument")
  end
  if not definition.callback then reject("redis.register_function must get a callback argument") end
  return definition
end

local function parse_definition(...)
  local count, name, callback = select("#", ...), ...
  if count == 1 then return parse_named_arguments(...) end
  if count ~= 2 then reject("wrong number of arguments to redis.register_function") end
  name = coerce_to_string(name)
    or reject("first argument to redis.register_function must be a string")
  if type(callback) ~= "function" then
    reject("second argument to redis.register_function must be a function")
  end
  return {function_name = name, callback = callback, flags = {}}
end

local loading_api_names = {
  "log", "LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING", "REDIS_VERSION",
  "REDIS_VERSION_NUM",
}

-- Runs the top-level code of a library, which sees only a reduced `redis` table. Returns a table
-- that lists the definitions of its functions and also maps each name to its callback.
local function load_library(chunk)
  local functions, is_registered, is_loading = {}, {}, true
  local api = {}
  for _, name in ipairs(loading_api_names) do api[name] = redis[name] end

  api.register_function = host.wrap(function(...)
    if not is_loading then
      reject("redis.register_function can only be called on FUNCTION LOAD command")
    end
    local definition = parse_definition(...)
    local name = definition.function_name
    if not name:find("^[%w_]+$") then
      reject("Library names can only contain letters, numbers, or underscores(_) and must be at "
        .. "least one character long")
    end
    if is_registered[name:lower()] then reject("Function already exists in the library") end
    is_registered[name:lower()] = true
    functions[#functions + 1], functions[name] = definition, definition.callback
  end)

  readonly(setmetatable(api, strict_metatable))
  local env_metatable = {__index = setmetatable({redis = api, server = api}, strict_metatable)}
  setfenv(chunk, readonly(setmetatable({}, env_metatable)))()
  env_metatable.__index, is_loading = _G, false
  return functions
end

return error_handler, load_library
