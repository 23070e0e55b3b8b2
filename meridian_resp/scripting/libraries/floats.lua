-- Floating-point numbers as bytes in the format of IEEE 754, the most significant byte first.

local char, byte = string.char, string.byte
local floor, frexp, ldexp, huge = math.floor, math.frexp, math.ldexp, math.huge
local tostring = tostring

-- A NaN without a sign. The sign of 0 / 0 depends on the processor.
local NAN = tonumber('nan')

-- The sign bit, the exponent with its bias and the integer mantissa of a number.
local function parts(number, mantissa_bits, exponent_bits)
  local bias = 2 ^ (exponent_bits - 1) - 1
  local exponent_max = 2 * bias + 1
  local sign = 0
  if number < 0 or (number == 0 and 1 / number < 0) then
    sign, number = 1, -number
  end
  if number ~= number then
    return byte(tostring(number)) == byte('-') and 1 or 0, exponent_max, 2 ^ (mantissa_bits - 1)
  elseif number == 0 then
    return sign, 0, 0
  elseif number == huge then
    return sign, exponent_max, 0
  end
  local _, exponent = frexp(number)
  exponent = exponent - 1 + bias
  if exponent < 1 then
    exponent = 1
  end
  -- In units of the last bit, rounded to the nearest, a half to the even one.
  local scaled = ldexp(number, mantissa_bits - exponent + bias)
  local whole = floor(scaled)
  local rest = scaled - whole
  if rest > 0.5 or (rest == 0.5 and whole % 2 == 1) then
    whole = whole + 1
  end
  local unit = 2 ^ mantissa_bits
  if whole < unit then
    return sign, 0, whole
  elseif whole == 2 * unit then
    whole, exponent = unit, exponent + 1
  end
  if exponent >= exponent_max then
    return sign, exponent_max, 0
  end
  return sign, exponent, whole - unit
end

local function number_of(sign, exponent, mantissa, mantissa_bits, exponent_bits)
  local bias = 2 ^ (exponent_bits - 1) - 1
  local number
  if exponent == 2 * bias + 1 then
    number = mantissa == 0 and huge or NAN
  elseif exponent == 0 then
    number = ldexp(mantissa, 1 - bias - mantissa_bits)
  else
    number = ldexp(mantissa + 2 ^ mantissa_bits, exponent - bias - mantissa_bits)
  end
  return sign == 1 and -number or number
end

local floats = {}

function floats.pack_double(number)
  local sign, exponent, mantissa = parts(number, 52, 11)
  local high, low = floor(mantissa / 4294967296), mantissa % 4294967296
  return char(
    sign * 128 + floor(exponent / 16), exponent % 16 * 16 + floor(high / 65536),
    floor(high / 256) % 256, high % 256,
    floor(low / 16777216), floor(low / 65536) % 256, floor(low / 256) % 256, low % 256
  )
end

function floats.unpack_double(text, at)
  local a, b, c, d, e, f, g, h = byte(text, at, at + 7)
  local mantissa = ((b % 16 * 256 + c) * 256 + d) * 4294967296
    + ((e * 256 + f) * 256 + g) * 256 + h
  return number_of(floor(a / 128), a % 128 * 16 + floor(b / 16), mantissa, 52, 11)
end

function floats.pack_float(number)
  local sign, exponent, mantissa = parts(number, 23, 8)
  return char(
    sign * 128 + floor(exponent / 2), exponent % 2 * 128 + floor(mantissa / 65536),
    floor(mantissa / 256) % 256, mantissa % 256
  )
end

function floats.unpack_float(text, at)
  local a, b, c, d = byte(text, at, at + 3)
  local mantissa = (b % 128 * 256 + c) * 256 + d
  return number_of(floor(a / 128), a % 128 * 2 + floor(b / 128), mantissa, 23, 8)
end

return floats
