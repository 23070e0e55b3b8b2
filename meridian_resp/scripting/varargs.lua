-- Compiles code. Avoids two memory errors of Lua 5.1, which the Lua of lupa still has.
--
-- CVE-2014-5461: if a function uses `...`, Lua reserves no stack space for the named parameters
-- that a call leaves out. The spare slots of the stack cover three. A function that has `...` but
-- does not use it gets the table `arg` instead, and that path reserves the space. So the body of a
-- function with more parameters moves into an inner function without any. The line numbers stay
-- the same.
--
-- CVE-2025-46819: the lexer adds up the delimiters of a long string in a 32-bit integer, which
-- overflows at 2 GB. So long code is refused.

local source_bytes_max = ...
local loadstring, setfenv, unpack = loadstring, setfenv, unpack
local find, match, sub, concat = string.find, string.match, string.sub, table.concat

-- A method has one more: `self`.
local PARAMETERS_MAX = 2
local BEFORE_BODY, AFTER_BODY = ' return (function(...) ', ' end)(meridian_unpack(arg)) '
-- A script may have its own `unpack`, and a library has no globals while it is loaded.
local BEFORE_CHUNK, AFTER_CHUNK = 'local meridian_unpack = ... return function(...) ', '\nend'

-- The script can call this too, so it must not get Lua's `unpack`: see `unpack` in sandbox.lua.
local function unpack_varargs(values)
  return unpack(values, 1, values.n)
end

-- The last position of the string or comment that starts at `at`, if one does.
local function end_of_text(source, at, first)
  if first == '"' or first == "'" then
    at = find(source, '[\\' .. first .. ']', at + 1)
    while sub(source, at, at) == '\\' do
      at = find(source, '[\\' .. first .. ']', at + 2)
    end
    return at
  end
  local is_comment = sub(source, at, at + 1) == '--'
  local level = match(source, '^%[(=*)%[', is_comment and at + 2 or at)
  if level then
    local _, last = find(source, ']' .. level .. ']', at, true)
    return last
  end
  return is_comment and (find(source, '[\r\n]', at) or #source)
end

-- Returns the last position and the text of the next word, dots, comma, `)` or zero byte.
local function next_token(source, last)
  while true do
    local at = find(source, '[%w_.,)%z"\'[-]', last + 1)
    if not at then
      return nil
    end
    local token = match(source, '^[%w_]+', at) or match(source, '^%.%.?%.?', at)
      or match(source, '^[,)%z]', at)
    if token then
      return at + #token - 1, token
    end
    last = end_of_text(source, at, sub(source, at, at)) or at
  end
end

-- Returns the changed code; nil if it needs no change; or nil and an error. It must be valid Lua.
local function rewritten(source)
  local pieces, copied = {BEFORE_CHUNK}, 0
  -- The innermost open block, and the innermost function, which is also a block.
  local block, current = nil, {}
  local is_changed, is_in_header = false, false
  local function cut(last)
    pieces[#pieces + 1], pieces[#pieces + 2], copied = sub(source, copied + 1, last), '', last
    return #pieces
  end
  for last, token in next_token, source, 0 do
    if token == '\0' and last < #source then
      -- Lua would read it as a dot, or as part of a number.
      return nil, 'unexpected zero byte outside of a string'
    elseif is_in_header then
      is_in_header = token ~= ')'
      if token == ',' then
        current.parameters = current.parameters + 1
      elseif token == ')' and current.parameters > PARAMETERS_MAX then
        current.gap = cut(last)
      end
    elseif token == 'function' then
      block = {outer = block, outer_function = current, parameters = 0}
      current, is_in_header = block, true
    elseif token == 'do' or token == 'if' then
      block = {outer = block}
    elseif token == '...' then
      current.uses_varargs = true
    elseif token == 'end' then
      if block.gap and block.uses_varargs then
        pieces[block.gap], pieces[cut(last - #token)], is_changed = BEFORE_BODY, AFTER_BODY, true
      end
      block, current = block.outer, block.outer_function or current
    end
  end
  pieces[cut(#source)] = AFTER_CHUNK
  return is_changed and concat(pieces) or nil
end

-- Like `loadstring`.
return function(source, name)
  if #source > source_bytes_max then
    return nil, 'code may have at most ' .. source_bytes_max .. ' bytes; pass data as arguments'
  end
  local f, message = loadstring(source, name)
  -- A list of parameters ends with `)`, possibly after a comment.
  if not f or not (find(source, '%.%.%.%s*[)-]') or find(source, '\0', 1, true)) then
    return f, message
  end
  local changed, refusal = rewritten(source)
  if changed then
    f, message = loadstring(changed, name)
    return f and setfenv(f, {})(unpack_varargs), message
  end
  return not refusal and f or nil, refusal
end
