-- `bit`: operations on 32-bit integers, like BitOp in redis-server.

local error, select, tonumber, type = error, select, tonumber, type
local abs, floor, frexp, format, sub = math.abs, math.floor, math.frexp, string.format, string.sub

-- Adding it to a number rounds the number to an integer.
local ROUNDING = 6755399441055744
local RANGE = 4294967296

-- AND of all pairs of four bits.
local conjunctions = {}
for a = 0, 15 do
  for b = 0, 15 do
    local result, place, x, y = 0, 1, a, b
    for _ = 1, 4 do
      if x % 2 == 1 and y % 2 == 1 then
        result = result + place
      end
      place, x, y = place * 2, floor(x / 2), floor(y / 2)
    end
    conjunctions[a * 16 + b] = result
  end
end

local function unsigned(value, place, name)
  local number = tonumber(value)
  if not number then
    local given = value == nil and 'no value' or type(value)
    error(format("bad argument #%d to '%s' (number expected, got %s)", place, name, given), 3)
  end
  -- BitOp takes the lowest 32 bits of the sum's mantissa. Beyond 2^51 these are not the bits of the
  -- number, but scripts that compute hashes must get the same values as in Redis.
  local sum = number + ROUNDING
  if sum >= 2^52 and sum < 2^53 then
    return sum % RANGE
  end
  local fraction = frexp(abs(sum))
  return fraction < 1 and fraction * 2^53 % RANGE or 0 -- infinity and NaN give 0
end

local function signed(number)
  return number >= 2147483648 and number - RANGE or number
end

local function conjunction(a, b)
  local result, place = 0, 1
  while a > 0 and b > 0 do
    local x, y = a % 16, b % 16
    result = result + conjunctions[x * 16 + y] * place
    a, b, place = (a - x) / 16, (b - y) / 16, place * 16
  end
  return result
end

local bit = {}

function bit.tobit(x)
  return (signed(unsigned(x, 1, 'tobit')))
end

function bit.bnot(x)
  return (signed(RANGE - 1 - unsigned(x, 1, 'bnot')))
end

function bit.band(x, ...)
  local result = unsigned(x, 1, 'band')
  for place = 1, select('#', ...) do
    result = conjunction(result, unsigned((select(place, ...)), place + 1, 'band'))
  end
  return (signed(result))
end

function bit.bor(x, ...)
  local result = unsigned(x, 1, 'bor')
  for place = 1, select('#', ...) do
    local other = unsigned((select(place, ...)), place + 1, 'bor')
    result = result + other - conjunction(result, other)
  end
  return (signed(result))
end

function bit.bxor(x, ...)
  local result = unsigned(x, 1, 'bxor')
  for place = 1, select('#', ...) do
    local other = unsigned((select(place, ...)), place + 1, 'bxor')
    result = result + other - 2 * conjunction(result, other)
  end
  return (signed(result))
end

function bit.lshift(x, n)
  return (signed(unsigned(x, 1, 'lshift') * 2 ^ (unsigned(n, 2, 'lshift') % 32) % RANGE))
end

function bit.rshift(x, n)
  return (signed(floor(unsigned(x, 1, 'rshift') / 2 ^ (unsigned(n, 2, 'rshift') % 32))))
end

function bit.arshift(x, n)
  return (floor(signed(unsigned(x, 1, 'arshift')) / 2 ^ (unsigned(n, 2, 'arshift') % 32)))
end

local function rotated(x, n)
  local high = floor(x / 2 ^ (32 - n))
  return signed(x * 2 ^ n % RANGE + high)
end

function bit.rol(x, n)
  return (rotated(unsigned(x, 1, 'rol'), unsigned(n, 2, 'rol') % 32))
end

function bit.ror(x, n)
  return (rotated(unsigned(x, 1, 'ror'), -unsigned(n, 2, 'ror') % 32))
end

function bit.bswap(x)
  x = unsigned(x, 1, 'bswap')
  local result = 0
  for _ = 1, 4 do
    result = result * 256 + x % 256
    x = floor(x / 256)
  end
  return (signed(result))
end

function bit.tohex(x, ...)
  x = unsigned(x, 1, 'tohex')
  local digits = 8
  if select('#', ...) > 0 then
    digits = signed(unsigned((...), 2, 'tohex'))
  end
  local text = format(digits < 0 and '%08X' or '%08x', x)
  digits = digits < 0 and -digits or digits
  return (digits == 0 and '' or sub(text, digits > 8 and 1 or 9 - digits))
end

return bit
