-- Loads function libraries. While the code of a library runs, its only global is a `redis` table
-- with register_function and log. Its functions later see the same globals as scripts.

local error, next, rawget, select = error, next, rawget, select
local getmetatable, setmetatable, tostring, type = debug.getmetatable, setmetatable, tostring, type
local lower, match = string.lower, string.match

local FLAGS = {
  ['no-writes'] = true, ['allow-oom'] = true, ['allow-stale'] = true, ['no-cluster'] = true,
  ['allow-cross-slot-keys'] = true,
}
local CHUNK_NAME = '@user_function'

-- The functions of the library that is being loaded: in order, and by name.
local registered, named

-- Python keeps a copy of each name and description, even if all are the same string.
local EXTRA_TEXT_BYTES_MAX = 2^20
local text_bytes_left

local function check(value, text)
  return value or error({err = 'ERR ' .. text}, 0)
end

local function as_string(value)
  return (type(value) == 'string' or type(value) == 'number') and tostring(value)
end

local function as_function(value)
  return type(value) == 'function' and value
end

local function flags_in(list)
  check(
    type(list) == 'table',
    'flags argument to redis.register_function must be a table representing function flags'
  )
  local flags, place = {}, 1
  while rawget(list, place) ~= nil do
    local name = lower(as_string(list[place]) or '')
    flags[name] = check(FLAGS[name], 'unknown flag given')
    place = place + 1
  end
  return flags
end

local function from_table(arguments)
  check(
    type(arguments) == 'table',
    'calling redis.register_function with a single argument is only applicable to Lua table '
      .. '(representing named arguments).'
  )
  local given, found = ' given to redis.register_function', {flags = {}}
  for key, value in next, arguments do
    local word = lower(check(as_string(key), 'named argument key' .. given .. ' is not a string'))
    local must_be = word .. ' argument' .. given .. ' must be a '
    if word == 'function_name' or word == 'description' then
      found[word] = check(as_string(value), must_be .. 'string')
    elseif word == 'callback' then
      found.callback = check(as_function(value), must_be .. 'function')
    else
      check(word == 'flags', 'unknown argument' .. given)
      found.flags = flags_in(value)
    end
  end
  check(found.function_name, 'redis.register_function must get a function name argument')
  check(found.callback, 'redis.register_function must get a callback argument')
  return found
end

local function from_pair(name, callback)
  local must_be = ' argument to redis.register_function must be a '
  return {
    function_name = check(as_string(name), 'first' .. must_be .. 'string'),
    callback = check(as_function(callback), 'second' .. must_be .. 'function'),
    flags = {},
  }
end

return function(environment, globals, redis, protect, compiled, run)
  local for_loading = {}
  for name, value in next, redis do
    if name == 'log' or match(name, '^LOG_') or match(name, '^REDIS_VERSION') then
      for_loading[name] = value
    end
  end

  function for_loading.register_function(...)
    check(registered, 'redis.register_function can only be called on FUNCTION LOAD command')
    local count = select('#', ...)
    check(count == 1 or count == 2, 'wrong number of arguments to redis.register_function')
    local found = (count == 1 and from_table or from_pair)(...)
    local name, callback = found.function_name, found.callback
    check(
      match(name, '^[A-Za-z0-9_]+$'),
      'Library names can only contain letters, numbers, or underscores(_) and must be at least '
        .. 'one character long'
    )
    check(not named[name], 'Function already exists in the library')
    text_bytes_left = text_bytes_left - #name - #(found.description or '')
    check(text_bytes_left >= 0, 'Names and descriptions exceed the code by more than 1 MB')
    -- It is run like a script, but gets its keys and arguments as parameters.
    function found.callback()
      local keys, arguments = globals.KEYS, globals.ARGV
      globals.KEYS, globals.ARGV = nil, nil
      return callback(keys, arguments)
    end
    registered[#registered + 1], named[name] = found, true
  end

  local strict = getmetatable(globals)
  local while_loading = setmetatable({redis = protect(setmetatable(for_loading, strict))}, strict)

  -- Returns the functions; or nil and the message of the compiler; or false and an error reply.
  return function(source)
    -- This interpreter runs no scripts, and only they have these.
    redis.replicate_commands, redis.breakpoint, redis.debug = nil, nil, nil
    local code, message = compiled(source, CHUNK_NAME)
    if not code then
      return nil, message
    end
    local functions = {}
    text_bytes_left = #source + EXTRA_TEXT_BYTES_MAX
    registered, named, getmetatable(environment).__index = functions, {}, while_loading
    local reply, is_counted = run(function() code() end, 2)
    registered, named, getmetatable(environment).__index = nil, nil, globals
    if is_counted ~= nil then
      return false, reply
    end
    return functions
  end
end
