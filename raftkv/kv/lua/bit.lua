-- The `bit` library for scripts, compatible with Redis 7.0.
--
-- Numbers are rounded to integers and taken modulo 2^32. Results range
-- from -2^31 to 2^31 - 1.

local format, sub, upper = string.format, string.sub, string.upper
local frexp, huge = math.frexp, math.huge
local error, next, select, tonumber, type = error, next, select, tonumber, type

local TWO_31 = 2 ^ 31
local TWO_32 = 2 ^ 32
local TWO_52 = 2 ^ 52

-- Check an argument and convert it to an unsigned 32-bit integer.
local function check(value, position, name, count)
  local number = value
  if type(value) == "string" then
    number = tonumber(value)
  end
  if type(number) ~= "number" then
    local kind = position > count and "no value" or type(value)
    local problem = "number expected, got " .. kind
    error("bad argument #" .. position .. " to '" .. name .. "' (" .. problem .. ")", 3)
  end
  -- The addition rounds off the fraction and leaves the integer in the low bits.
  local sum = number + 1.5 * TWO_52
  if not (sum >= TWO_52 and sum < 2 * TWO_52) then
    -- Out of range: use the bits of the sum's floating-point representation.
    if sum ~= sum or sum == huge or sum == -huge then
      return 0
    end
    sum = frexp(sum < 0 and -sum or sum) * 2 * TWO_52
  end
  return sum % TWO_32
end

local function signed(value)
  return value < TWO_31 and value or value - TWO_32
end

-- The bitwise AND of two 4-bit numbers a and b, indexed by 16 * a + b.
local COMMON = {}
for one = 0, 15 do
  for other = 0, 15 do
    local common = 0
    for _, bit in next, { 1, 2, 4, 8 } do
      if one % (2 * bit) >= bit and other % (2 * bit) >= bit then
        common = common + bit
      end
    end
    COMMON[16 * one + other] = common
  end
end

local function common_bits(one, other)
  local result, factor = 0, 1
  while one > 0 and other > 0 do
    local low, other_low = one % 16, other % 16
    result = result + COMMON[16 * low + other_low] * factor
    one, other, factor = (one - low) / 16, (other - other_low) / 16, factor * 16
  end
  return result
end

-- Make a function that folds all its arguments with a binary bit operation.
local function joining(name, join)
  return function(...)
    local count = select("#", ...)
    local result = check((...), 1, name, count)
    for position = count, 2, -1 do
      result = join(result, check((select(position, ...)), position, name, count))
    end
    return signed(result)
  end
end

-- Make a function that shifts or rotates a number by fewer than 32 bits.
local function moving(name, move)
  return function(...)
    local value, places = ...
    local count = select("#", ...)
    value = check(value, 1, name, count)
    return signed(move(value, 2 ^ (check(places, 2, name, count) % 32)))
  end
end

-- These take the shift count n as the power 2^n.

local function shift_left(value, power)
  -- Drop the bits that are shifted out first, so that the product is exact.
  return value % (TWO_32 / power) * power
end

local function shift_right(value, power)
  return (value - value % power) / power
end

local function shift_right_signed(value, power)
  return shift_right(signed(value), power) % TWO_32
end

local function rotate_left(value, power)
  return shift_left(value, power) + shift_right(value, TWO_32 / power)
end

local function rotate_right(value, power)
  return shift_right(value, power) + shift_left(value, TWO_32 / power)
end

return {
  tobit = function(...)
    local value = check((...), 1, "tobit", select("#", ...))
    return signed(value)
  end,
  bnot = function(...)
    local value = check((...), 1, "bnot", select("#", ...))
    return signed(TWO_32 - 1 - value)
  end,
  bswap = function(...)
    local value = check((...), 1, "bswap", select("#", ...))
    local result = 0
    for _ = 1, 4 do
      result = result * 256 + value % 256
      value = shift_right(value, 256)
    end
    return signed(result)
  end,
  tohex = function(...)
    local value, digits = ...
    local count = select("#", ...)
    value = check(value, 1, "tohex", count)
    digits = count < 2 and 8 or signed(check(digits, 2, "tohex", count))
    local text = format("%08x", value)
    if digits < 0 then
      text, digits = upper(text), -digits
    end
    return digits == 0 and "" or sub(text, -digits)
  end,
  band = joining("band", common_bits),
  bor = joining("bor", function(one, other)
    return one + other - common_bits(one, other)
  end),
  bxor = joining("bxor", function(one, other)
    return one + other - 2 * common_bits(one, other)
  end),
  lshift = moving("lshift", shift_left),
  rshift = moving("rshift", shift_right),
  arshift = moving("arshift", shift_right_signed),
  rol = moving("rol", rotate_left),
  ror = moving("ror", rotate_right),
}
