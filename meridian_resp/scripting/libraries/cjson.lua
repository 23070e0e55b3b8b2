-- `cjson`: JSON, like the library of that name in redis-server.
--
-- Settings stay in force for the scripts that follow, as there.

-- `contents` has the real table of each read-only table, such as the reply OK.
local guarded, null, contents = ...

local error, next, rawget, select = error, next, rawget, select
local tonumber, tostring, type = tonumber, tostring, type
local byte, char, find, format, gsub = string.byte, string.char, string.find, string.format, string.gsub
local gmatch, lower, match, sub, upper = string.gmatch, string.lower, string.match, string.sub, string.upper
local concat, floor, huge = table.concat, math.floor, math.huge

local INT_MAX = 2147483647

-- In Redis it is a null pointer, so its text is always the same.
debug.setmetatable(null, {
  __tostring = function() return 'userdata: (nil)' end, __metatable = false,
})

local escapes = {
  ['"'] = '\\"', ['\\'] = '\\\\', ['/'] = '\\/', ['\127'] = '\\u007f',
  ['\b'] = '\\b', ['\t'] = '\\t', ['\n'] = '\\n', ['\f'] = '\\f', ['\r'] = '\\r',
}
for code = 0, 31 do
  escapes[char(code)] = escapes[char(code)] or format('\\u%04x', code)
end

local unescapes = {
  ['"'] = '"', ['\\'] = '\\', ['/'] = '/',
  b = '\b', t = '\t', n = '\n', f = '\f', r = '\r',
}

local DIGITS = '^%x%x%x%x'

-- --- encoding ---

local function refuse(value, reason)
  error('Cannot serialise ' .. type(value) .. ': ' .. reason, 0)
end

local function string_text(value)
  return '"' .. gsub(value, '[%c"\\/\127]', escapes) .. '"'
end

local function number_text(settings, value)
  if value ~= value or value == huge or value == -huge then
    if settings.encode_invalid_numbers == false then
      refuse(value, 'must not be NaN or Inf')
    elseif settings.encode_invalid_numbers == 'null' then
      return 'null'
    elseif value ~= value then
      return 'nan'
    end
  end
  return format(settings.number_format, value)
end

-- The greatest index of an array; 0 for an empty table, nil for one with other keys. As in
-- Redis, a key beyond 31 bits, such as a time in milliseconds, is no index.
local function array_length(settings, t)
  local greatest, count = 0, 0
  for key in next, t do
    if type(key) ~= 'number' or key < 1 or key >= 2^31 or key ~= floor(key) then
      return nil
    end
    greatest = key > greatest and key or greatest
    count = count + 1
  end
  local ratio = settings.sparse_ratio
  if ratio > 0 and greatest > count * ratio and greatest > settings.sparse_safe then
    if not settings.sparse_convert then
      refuse(t, 'excessively sparse array')
    end
    return nil
  end
  return greatest
end

local function append(settings, pieces, value, depth)
  local kind = type(value)
  local place = #pieces + 1
  if kind == 'string' then
    pieces[place] = string_text(value)
  elseif kind == 'number' then
    pieces[place] = number_text(settings, value)
  elseif kind == 'boolean' then
    pieces[place] = value and 'true' or 'false'
  elseif value == nil or value == null then
    pieces[place] = 'null'
  elseif kind ~= 'table' then
    refuse(value, 'type not supported')
  else
    depth = depth + 1
    if depth > settings.encode_max_depth then
      error(format('Cannot serialise, excessive nesting (%d)', depth), 0)
    end
    value = contents[value] or value
    local length = array_length(settings, value)
    if length and length > 0 then
      pieces[place] = '['
      for index = 1, length do
        append(settings, pieces, rawget(value, index), depth)
        pieces[#pieces + 1] = ','
      end
      pieces[#pieces] = ']'
      return
    end
    pieces[place] = '{'
    for key, item in next, value do
      if type(key) == 'number' then
        pieces[#pieces + 1] = '"' .. number_text(settings, key) .. '":'
      elseif type(key) == 'string' then
        pieces[#pieces + 1] = string_text(key) .. ':'
      else
        refuse(key, 'table key must be a number or string')
      end
      append(settings, pieces, item, depth)
      pieces[#pieces + 1] = ','
    end
    if #pieces == place then
      pieces[place + 1] = '}'
    else
      pieces[#pieces] = '}'
    end
  end
end

-- --- decoding ---

local TOKENS = {
  ['{'] = 'T_OBJ_BEGIN', ['}'] = 'T_OBJ_END', ['['] = 'T_ARR_BEGIN', [']'] = 'T_ARR_END',
  [','] = 'T_COMMA', [':'] = 'T_COLON', [''] = 'T_END',
}

local function utf8(code)
  if code < 0x80 then
    return char(code)
  elseif code < 0x800 then
    return char(0xc0 + floor(code / 64), 0x80 + code % 64)
  elseif code < 0x10000 then
    return char(0xe0 + floor(code / 4096), 0x80 + floor(code / 64) % 64, 0x80 + code % 64)
  end
  return char(
    0xf0 + floor(code / 262144), 0x80 + floor(code / 4096) % 64, 0x80 + floor(code / 64) % 64,
    0x80 + code % 64
  )
end

-- The character of \uXXXX at a place, and the place after it; nil if it is none.
local function unicode(text, at)
  local digits = match(text, DIGITS, at + 2)
  if not digits then
    return nil
  end
  local code = tonumber(digits, 16)
  if code < 0xd800 or code > 0xdfff then
    return utf8(code), at + 6
  end
  digits = code < 0xdc00 and sub(text, at + 6, at + 7) == '\\u' and match(text, DIGITS, at + 8)
  local second = digits and tonumber(digits, 16)
  if not second or second < 0xdc00 or second > 0xdfff then
    return nil
  end
  return utf8((code - 0xd800) * 1024 + second - 0xdc00 + 0x10000), at + 12
end

-- The string that begins at a quotation mark, and the place after it; or nil, what is wrong, where.
local function string_at(text, at)
  local from = at + 1
  local stop = find(text, '["\\]', from)
  if stop and byte(text, stop) == 34 then
    return sub(text, from, stop - 1), stop + 1
  end
  local pieces = {}
  while stop do
    pieces[#pieces + 1] = sub(text, from, stop - 1)
    if byte(text, stop) == 34 then
      return concat(pieces), stop + 1
    end
    local letter = sub(text, stop + 1, stop + 1)
    local piece
    if letter == 'u' then
      piece, from = unicode(text, stop)
      if not piece then
        return nil, 'invalid unicode escape code', stop
      end
    else
      piece, from = unescapes[letter], stop + 2
      if not piece then
        return nil, 'invalid escape code', stop
      end
    end
    pieces[#pieces + 1] = piece
    stop = find(text, '["\\]', from)
  end
  return nil, 'unexpected end of string', #text + 1
end

-- Returns a mantissa with its optional exponent, and the position after them. A single pattern
-- would take quadratic time.
local function decimal_at(text, mantissa, at)
  local after = match(text, mantissa, at)
  if after then
    after = match(text, '^[eE][+-]?%d+()', after) or after
    return sub(text, at, after - 1), after
  end
end

-- The number at a place, and the place after it, as strtod reads it; nil if there is none.
local function number_at(text, at)
  local digits, after = decimal_at(text, '^%-?%d+%.?%d*()', at)
  if digits and not (match(digits, '^%-?0$') and find(text, '^[xX]%x', after)) then
    return tonumber(digits), after
  end
  local sign, rest, stop = match(text, '^([+-]?)0[xX](%x+)()', at)
  if rest then
    local value = 0
    for digit in gmatch(rest, '.') do
      value = value * 16 + tonumber(digit, 16)
    end
    return sign == '-' and -value or value, stop
  end
  digits, after = decimal_at(text, '^[+-]?%d*%.?%d+()', at)
  if digits then
    return tonumber((gsub(digits, '^%+', ''))), after
  end
  local word = lower(sub(text, at, at + 8))
  sign = match(word, '^[+-]') or ''
  word = sub(word, #sign + 1)
  for _, name in next, {'infinity', 'inf', 'nan'} do
    if sub(word, 1, #name) == name then
      local value = name == 'nan' and tonumber('nan') or huge
      return sign == '-' and -value or value, at + #sign + #name
    end
  end
  return nil
end

-- Numbers that JSON does not know.
local function is_invalid_number(text, at)
  return find(text, '^%+', at) or find(text, '^%-?0[xX%d]', at)
    or find(lower(sub(text, at, at + 3)), '^%-?inf') or find(lower(sub(text, at, at + 3)), '^%-?nan')
end

-- The value of a token that is no bracket, and the place after it; or nil, what is wrong, where.
local function simple_value(settings, text, at)
  local first = byte(text, at)
  if first == 34 then
    return string_at(text, at)
  elseif first == 45 or (first and first >= 48 and first <= 57) then
    if not settings.decode_invalid_numbers and is_invalid_number(text, at) then
      return nil, 'invalid number', at
    end
  elseif sub(text, at, at + 3) == 'true' then
    return true, at + 4
  elseif sub(text, at, at + 4) == 'false' then
    return false, at + 5
  elseif sub(text, at, at + 3) == 'null' then
    return null, at + 4
  elseif not find(text, '^[fiInNt+]', at)
    or not (settings.decode_invalid_numbers and is_invalid_number(text, at)) then
    return nil, 'invalid token', at
  end
  local number, after = number_at(text, at)
  if not number then
    return nil, 'invalid number', at
  end
  return number, after
end

-- Refuses what is at a place, where something else should be.
local function unexpected(settings, text, at, wanted)
  local found = TOKENS[sub(text, at, at)]
  if not found then
    local value, what, where = simple_value(settings, text, at)
    if value == nil then
      found, at = what, where
    elseif value == null then
      found = 'T_NULL'
    else
      found = 'T_' .. upper(type(value))
    end
  end
  error(format('Expected %s but found %s at character %d', wanted, found, at), 0)
end

local function token_at(text, at)
  return find(text, '[^ \t\r\n]', at) or #text + 1
end

local function value_at(settings, text, at, depth)
  local first = byte(text, at)
  if first ~= 123 and first ~= 91 then
    local value, after = simple_value(settings, text, at)
    if value == nil then
      unexpected(settings, text, at, 'value')
    end
    return value, after
  end
  depth = depth + 1
  if depth > settings.decode_max_depth then
    error(format('Found too many nested data structures (%d) at character %d', depth, at), 0)
  end
  local result = {}
  at = token_at(text, at + 1)
  if first == 91 then
    if byte(text, at) == 93 then
      return result, at + 1
    end
    local count = 0
    while true do
      count = count + 1
      result[count], at = value_at(settings, text, at, depth)
      at = token_at(text, at)
      local separator = byte(text, at)
      if separator == 93 then
        return result, at + 1
      elseif separator ~= 44 then
        unexpected(settings, text, at, 'comma or array end')
      end
      at = token_at(text, at + 1)
    end
  end
  if byte(text, at) == 125 then
    return result, at + 1
  end
  while true do
    if byte(text, at) ~= 34 then
      unexpected(settings, text, at, 'object key string')
    end
    local key, after = string_at(text, at)
    if not key then
      unexpected(settings, text, at, 'object key string')
    end
    at = token_at(text, after)
    if byte(text, at) ~= 58 then
      unexpected(settings, text, at, 'colon')
    end
    result[key], at = value_at(settings, text, token_at(text, at + 1), depth)
    at = token_at(text, at)
    local separator = byte(text, at)
    if separator == 125 then
      return result, at + 1
    elseif separator ~= 44 then
      unexpected(settings, text, at, 'comma or object end')
    end
    at = token_at(text, at + 1)
  end
end

local function decode(settings, text)
  if #text >= 2 and find(text, '^.?%z') then
    error('JSON parser does not support UTF-16 or UTF-32', 0)
  end
  text = match(text, '^[^%z]*')
  local value, at = value_at(settings, text, token_at(text, 1), 0)
  at = token_at(text, at)
  if at <= #text then
    unexpected(settings, text, at, 'the end')
  end
  return value
end

-- --- settings ---

local function refuse_argument(place, name, reason)
  error(format("bad argument #%d to '%s' (%s)", place, name, reason), 0)
end

local function integer_setting(settings, key, value, lowest, highest, name, place)
  if value ~= nil then
    local number = tonumber(value)
    if not number then
      refuse_argument(place, name, 'number expected, got ' .. type(value))
    elseif not (number >= lowest and number <= highest) then
      local range = format('expected integer between %d and %d', lowest, highest)
      refuse_argument(1, name, range)
    end
    settings[key] = floor(number)
  end
  return settings[key]
end

local function switch_setting(settings, key, value, name, words)
  if value ~= nil then
    local chosen = value
    if type(value) ~= 'boolean' then
      chosen = words[value]
      if chosen == nil then
        refuse_argument(1, name, "invalid option '" .. tostring(value) .. "'")
      end
    end
    settings[key] = chosen
  end
  return settings[key]
end

local ON_OFF = {on = true, off = false}

local function new()
  local settings = {
    sparse_convert = false, sparse_ratio = 2, sparse_safe = 10,
    encode_max_depth = 1000, decode_max_depth = 1000, number_format = '%.14g', precision = 14,
    encode_invalid_numbers = false, decode_invalid_numbers = true, keep_buffer = true,
  }
  local functions = {}

  function functions.encode(...)
    local value = ...
    if select('#', ...) ~= 1 then
      refuse_argument(1, 'encode', 'expected 1 argument')
    end
    local pieces = {}
    append(settings, pieces, value, 0)
    return concat(pieces)
  end

  function functions.decode(...)
    local text = ...
    if select('#', ...) ~= 1 then
      refuse_argument(1, 'decode', 'expected 1 argument')
    elseif type(text) ~= 'string' and type(text) ~= 'number' then
      refuse_argument(1, 'decode', 'string expected, got ' .. type(text))
    end
    return decode(settings, text .. '')
  end

  function functions.encode_sparse_array(convert, ratio, safe)
    local name = 'encode_sparse_array'
    return switch_setting(settings, 'sparse_convert', convert, name, ON_OFF),
      integer_setting(settings, 'sparse_ratio', ratio, 0, INT_MAX, name, 2),
      integer_setting(settings, 'sparse_safe', safe, 0, INT_MAX, name, 3)
  end

  function functions.encode_max_depth(depth)
    return integer_setting(settings, 'encode_max_depth', depth, 1, INT_MAX, 'encode_max_depth', 1)
  end

  function functions.decode_max_depth(depth)
    return integer_setting(settings, 'decode_max_depth', depth, 1, INT_MAX, 'decode_max_depth', 1)
  end

  function functions.encode_number_precision(digits)
    local name = 'encode_number_precision'
    local precision = integer_setting(settings, 'precision', digits, 1, 14, name, 1)
    settings.number_format = '%.' .. precision .. 'g'
    return precision
  end

  -- Has no effect: there is no buffer.
  function functions.encode_keep_buffer(is_kept)
    return switch_setting(settings, 'keep_buffer', is_kept, 'encode_keep_buffer', ON_OFF)
  end

  function functions.encode_invalid_numbers(choice)
    local words = {on = true, off = false, null = 'null'}
    local name = 'encode_invalid_numbers'
    return switch_setting(settings, name, choice, name, words)
  end

  function functions.decode_invalid_numbers(choice)
    local name = 'decode_invalid_numbers'
    return switch_setting(settings, name, choice, name, ON_OFF)
  end

  local library = {_NAME = 'cjson', _VERSION = '2.1.0', null = null, new = new}
  for name, f in next, functions do
    library[name] = guarded(f)
  end
  return library
end

return new()
