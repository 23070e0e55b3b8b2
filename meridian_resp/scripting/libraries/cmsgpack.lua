-- `cmsgpack`: MessagePack, like the library of that name in redis-server.

-- `contents` has the real table of each read-only table, such as the reply OK.
local guarded, floats, contents = ...

local error, next, select, tonumber, type = error, next, select, tonumber, type
local byte, char, format, sub = string.byte, string.char, string.format, string.sub
local concat, floor, unpack = table.concat, math.floor, unpack

local DEPTH_MAX = 16
local INT64_END = 9223372036854775808
local WORD = 4294967296

local function big_endian(number, size)
  if size == 1 then
    return char(number)
  elseif size == 2 then
    return char(floor(number / 256), number % 256)
  elseif size == 4 then
    return char(
      floor(number / 16777216), floor(number / 65536) % 256, floor(number / 256) % 256, number % 256
    )
  end
  local low = number % WORD
  return big_endian(floor(number / WORD) % WORD, 4) .. big_endian(low, 4)
end

-- Head of an array, a map or a string: `small` with a short length in it, or a code and the length.
local function head(length, small, small_max, code8, code16, code32)
  if length <= small_max then
    return char(small + length)
  elseif code8 and length <= 255 then
    return char(code8, length)
  elseif length <= 65535 then
    return char(code16) .. big_endian(length, 2)
  end
  return char(code32) .. big_endian(length, 4)
end

local function packed_number(number)
  if number ~= floor(number) or number < -INT64_END or number >= INT64_END then
    local as_float = floats.pack_float(number)
    if floats.unpack_float(as_float, 1) == number then
      return '\202' .. as_float
    end
    return '\203' .. floats.pack_double(number)
  elseif number >= 0 then
    if number <= 127 then
      return char(number)
    elseif number <= 255 then
      return '\204' .. char(number)
    elseif number <= 65535 then
      return '\205' .. big_endian(number, 2)
    elseif number < WORD then
      return '\206' .. big_endian(number, 4)
    end
    return '\207' .. big_endian(number, 8)
  elseif number >= -32 then
    return char(256 + number)
  elseif number >= -128 then
    return '\208' .. char(256 + number)
  elseif number >= -32768 then
    return '\209' .. big_endian(65536 + number, 2)
  elseif number >= -2147483648 then
    return '\210' .. big_endian(WORD + number, 4)
  end
  return '\211' .. big_endian(number, 8)
end

-- The number of elements if the keys are 1 to n without a hole, else nil.
local function array_length(t)
  local count, greatest = 0, 0
  for key in next, t do
    if type(key) ~= 'number' or key <= 0 or key ~= floor(key) or key > 2147483647 then
      return nil
    end
    greatest = key > greatest and key or greatest
    count = count + 1
  end
  return greatest == count and count or nil
end

local function append(pieces, value, depth)
  local kind = type(value)
  if kind == 'string' then
    pieces[#pieces + 1] = head(#value, 0xa0, 31, 0xd9, 0xda, 0xdb)
    pieces[#pieces + 1] = value
  elseif kind == 'number' then
    pieces[#pieces + 1] = packed_number(value)
  elseif kind == 'boolean' then
    pieces[#pieces + 1] = value and '\195' or '\194'
  elseif kind ~= 'table' or depth == DEPTH_MAX then
    pieces[#pieces + 1] = '\192'
  else
    value = contents[value] or value
    local length = array_length(value)
    if length then
      pieces[#pieces + 1] = head(length, 0x90, 15, nil, 0xdc, 0xdd)
      for place = 1, length do
        append(pieces, value[place], depth + 1)
      end
      return
    end
    length = 0
    for _ in next, value do
      length = length + 1
    end
    pieces[#pieces + 1] = head(length, 0x80, 15, nil, 0xde, 0xdf)
    for key, item in next, value do
      append(pieces, key, depth + 1)
      append(pieces, item, depth + 1)
    end
  end
end

local function pack(...)
  if select('#', ...) == 0 then
    error("bad argument #0 to 'pack' (MessagePack pack needs input.)", 0)
  end
  local pieces = {}
  for place = 1, select('#', ...) do
    append(pieces, (select(place, ...)), 0)
  end
  return concat(pieces)
end

local function need(text, at, size)
  if at + size - 1 > #text then
    error('Missing bytes in input.', 0)
  end
end

local function unsigned(text, at, size)
  need(text, at, size)
  local a, b, c, d, e, f, g, h = byte(text, at, at + size - 1)
  if size == 1 then
    return a
  elseif size == 2 then
    return a * 256 + b
  elseif size == 4 then
    return ((a * 256 + b) * 256 + c) * 256 + d
  end
  local high, low = ((a * 256 + b) * 256 + c) * 256 + d, ((e * 256 + f) * 256 + g) * 256 + h
  if high < 2147483648 then
    return high * WORD + low
  end
  -- Lua has signed integers. One addition, so that the result is rounded once.
  return -((WORD - 1 - high) * WORD + (WORD - low))
end

local function signed(text, at, size)
  local value = unsigned(text, at, size)
  local range = 256 ^ size
  return size < 8 and value >= range / 2 and value - range or value
end

local decode

local function decode_array(text, at, length)
  local array = {}
  for place = 1, length do
    array[place], at = decode(text, at)
  end
  return array, at
end

local function decode_map(text, at, length)
  local map = {}
  for _ = 1, length do
    local key, value
    key, at = decode(text, at)
    value, at = decode(text, at)
    map[key] = value
  end
  return map, at
end

local function decode_string(text, at, length)
  need(text, at, length)
  return sub(text, at, at + length - 1), at + length
end

-- By the code of the value: a function of the text and the place after the code.
local readers = {
  [0xc0] = function(_, at) return nil, at end,
  [0xc2] = function(_, at) return false, at end,
  [0xc3] = function(_, at) return true, at end,
  [0xca] = function(text, at) need(text, at, 4) return floats.unpack_float(text, at), at + 4 end,
  [0xcb] = function(text, at) need(text, at, 8) return floats.unpack_double(text, at), at + 8 end,
}
for power = 0, 3 do
  local size = 2 ^ power
  readers[0xcc + power] = function(text, at) return unsigned(text, at, size), at + size end
  readers[0xd0 + power] = function(text, at) return signed(text, at, size), at + size end
end
for code, size in next, {[0xd9] = 1, [0xda] = 2, [0xdb] = 4} do
  readers[code] = function(text, at)
    return decode_string(text, at + size, unsigned(text, at, size))
  end
end
for code, size in next, {[0xdc] = 2, [0xdd] = 4} do
  readers[code] = function(text, at)
    return decode_array(text, at + size, unsigned(text, at, size))
  end
  readers[code + 2] = function(text, at)
    return decode_map(text, at + size, unsigned(text, at, size))
  end
end

function decode(text, at)
  need(text, at, 1)
  local code = byte(text, at)
  if code < 0x80 then
    return code, at + 1
  elseif code < 0x90 then
    return decode_map(text, at + 1, code - 0x80)
  elseif code < 0xa0 then
    return decode_array(text, at + 1, code - 0x90)
  elseif code < 0xc0 then
    return decode_string(text, at + 1, code - 0xa0)
  elseif code >= 0xe0 then
    return code - 256, at + 1
  end
  local reader = readers[code]
  if not reader then
    error('Bad data format in input.', 0)
  end
  return reader(text, at + 1)
end

local function checked_text(text, name)
  if type(text) ~= 'string' and type(text) ~= 'number' then
    local given = text == nil and 'no value' or type(text)
    error(format("bad argument #1 to '%s' (string expected, got %s)", name, given), 0)
  end
  return text .. ''
end

local function unpack_all(text)
  text = checked_text(text, 'unpack')
  local results, count, at = {}, 0, 1
  while at <= #text do
    count = count + 1
    results[count], at = decode(text, at)
  end
  return unpack(results, 1, count)
end

local function unpack_limit(text, limit, offset)
  text = checked_text(text, 'unpack_limit')
  limit, offset = tonumber(limit), tonumber(offset or 0)
  if not limit or not offset then
    error("bad argument #2 to 'unpack_limit' (number expected, got no value)", 0)
  end
  limit, offset = floor(limit), floor(offset)
  if offset < 0 or limit < 0 then
    error(format(
      'Invalid request to unpack with offset of %d and limit of %d.', offset, #text
    ), 0)
  elseif offset > #text then
    error(format('Start offset %d greater than input length %d.', offset, #text), 0)
  elseif limit == 0 and offset == 0 then
    return unpack_all(text)
  end
  local results, count, at = {}, 1, offset + 1
  while at <= #text and count <= limit do
    count = count + 1
    results[count], at = decode(text, at)
  end
  results[1] = at > #text and -1 or at - 1
  return unpack(results, 1, count)
end

return {
  _NAME = 'cmsgpack',
  _VERSION = 'lua-cmsgpack 0.4.0',
  pack = guarded(pack),
  unpack = guarded(unpack_all),
  unpack_one = guarded(function(text, offset)
    return unpack_limit(text, 1, offset)
  end),
  unpack_limit = guarded(unpack_limit),
}
