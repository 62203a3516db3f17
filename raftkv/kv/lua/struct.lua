-- The `struct` library for scripts, with the formats, limits and error texts
-- of Redis 7.0 on a 64-bit little-endian machine.

local byte, char, find, match = string.byte, string.char, string.find, string.match
local rep, reverse, sub = string.rep, string.reverse, string.sub
local concat = table.concat
local ceil, floor, huge, min = math.ceil, math.floor, math.huge, math.min
local frexp, ldexp = math.frexp, math.ldexp
local error, select, tonumber, tostring = error, select, tonumber, tostring
local type, unpack = type, unpack

local INT_MAX = 2147483647
local INTEGER_BYTES_MAX = 32
local ALIGNMENT_DEFAULT = 8
-- Roughly the capacity of the Lua stack in Redis.
local RESULTS_MAX = 7990

local TWO_32 = 2 ^ 32
local TWO_52 = 2 ^ 52
local TWO_63 = 2 ^ 63

local SIZES = {
  b = 1, B = 1, h = 2, H = 2, i = 4, I = 4, l = 8, L = 8, T = 8, f = 4, d = 8, x = 1, c = 1,
}
local IS_SIGNED = { b = true, h = true, i = true, l = true }

-- ------------------------------------------------------------------- formats

local function bad_argument(position, name, problem, level)
  error("bad argument #" .. position .. " to '" .. name .. "' (" .. problem .. ")", level + 1)
end

-- Parse an optional size in a format; return it or the default, and the next position.
local function read_size(format, at, default, level)
  local digits, behind = match(format, "^(%d+)()", at)
  if not digits then
    return default, at
  elseif tonumber(digits) > INT_MAX then
    error("integral size overflow", level + 1)
  end
  return tonumber(digits), behind
end

-- Parse the option at a position in a format; return it, its size and the next position.
local function read_option(format, at, level)
  local option = sub(format, at, at)
  local size = SIZES[option] or 0
  at = at + 1
  if option == "c" then
    size, at = read_size(format, at, 1, level + 1)
  elseif option == "i" or option == "I" then
    size, at = read_size(format, at, 4, level + 1)
    if size > INTEGER_BYTES_MAX then
      error(
        "integral size " .. size .. " is larger than limit of " .. INTEGER_BYTES_MAX,
        level + 1
      )
    end
  end
  return option, size, at
end

-- Apply an option that sets the mode for later ones; return the next position.
local function set_mode(mode, option, format, at, name, level)
  if option == ">" or option == "<" then
    mode.is_big = option == ">"
  elseif option == "!" then
    mode.alignment, at = read_size(format, at, ALIGNMENT_DEFAULT, level + 1)
    local power = frexp(mode.alignment)
    if power ~= 0.5 then
      error("alignment " .. mode.alignment .. " is not a power of 2", level + 1)
    end
  elseif option ~= " " then
    bad_argument(1, name, "invalid format option '" .. option .. "'", level + 1)
  end
  return at
end

-- The bitwise AND of two numbers.
local function common_bits(one, other)
  local result, bit = 0, 1
  while bit <= one and bit <= other do
    if one % (2 * bit) >= bit and other % (2 * bit) >= bit then
      result = result + bit
    end
    bit = 2 * bit
  end
  return result
end

-- Return the number of padding bytes before a value of this size.
local function padding(mode, option, size, position)
  size = min(size, mode.alignment)
  if size <= 1 or option == "c" then
    return 0
  end
  -- Redis uses this formula even for sizes that are not powers of two.
  return common_bits(size - common_bits(position, size - 1), size - 1)
end

local function check_format(format, name, count)
  if type(format) ~= "string" and type(format) ~= "number" then
    local kind = count == 0 and "no value" or type(format)
    bad_argument(1, name, "string expected, got " .. kind, 3)
  end
  return match(format, "^%Z*")
end

-- ------------------------------------------------------------------- packing

-- Encode a 64-bit number, given as two halves, in eight little-endian bytes.
local function eight_bytes(high, low)
  local parts = {}
  for index = 1, 4 do
    parts[index], parts[index + 4] = low % 256, high % 256
    low, high = floor(low / 256), floor(high / 256)
  end
  return char(unpack(parts))
end

local function integer_bytes(value, size)
  value = value < 0 and ceil(value) or floor(value)
  -- Out-of-range numbers convert as they do in hardware.
  if value ~= value or value < -TWO_63 then
    value = TWO_63
  elseif value >= 2 * TWO_63 then
    value = 0
  end
  local low = value % TWO_32
  local bytes = eight_bytes((value - low) / TWO_32 % TWO_32, low)
  return size < 8 and sub(bytes, 1, size) or bytes .. rep("\0", size - 8)
end

-- Encode an IEEE float. For four bytes, the mantissa is rounded to even.
local function float_bytes(value, size)
  local is_negative = value < 0 or value == 0 and 1 / value < 0
  local high, low
  if value ~= value then
    is_negative = sub(tostring(value), 1, 1) == "-"
    high, low = size == 4 and 0x7FC00000 or 0x7FF80000, 0
  elseif value == huge or value == -huge then
    high, low = size == 4 and 0x7F800000 or 0x7FF00000, 0
  else
    local fraction, exponent = frexp(value < 0 and -value or value)
    if value == 0 then
      high, low = 0, 0
    elseif size == 4 then
      local digits = exponent > -126 and fraction * 2 ^ 24 or ldexp(fraction, exponent + 149)
      local biased = exponent > -126 and (exponent + 125) * 2 ^ 23 or 0
      -- A mantissa that overflows carries into the exponent.
      high, low = min(biased + (digits + TWO_52 - TWO_52), 0x7F800000), 0
    else
      local digits = exponent > -1022 and fraction * 2 ^ 53 or ldexp(fraction, exponent + 1074)
      local biased = exponent > -1022 and (exponent + 1021) * 2 ^ 20 or 0
      low = digits % TWO_32
      high = biased + (digits - low) / TWO_32
    end
  end
  high = is_negative and high + TWO_32 / 2 or high
  return size == 4 and sub(eight_bytes(0, high), 1, 4) or eight_bytes(high, low)
end

local function check_value(value, position, expected)
  if expected == "number" and type(value) == "string" then
    value = tonumber(value) or value
  elseif expected == "string" and type(value) == "number" then
    value = value .. ""
  end
  if type(value) ~= expected then
    bad_argument(position, "pack", expected .. " expected, got " .. type(value), 3)
  end
  return value
end

local function pack(...)
  local format = check_format((...), "pack", select("#", ...))
  local values, position = { ... }, 1
  local mode = { alignment = 1, is_big = false }
  local parts, count, total, at = {}, 0, 0, 1
  while at <= #format do
    local option, size
    option, size, at = read_option(format, at, 2)
    local part
    local left_out = padding(mode, option, size, total)
    if option == "c" or option == "s" then
      position = position + 1
      part = check_value(values[position], position, "string")
      if #part < size then
        bad_argument(position + 1, "pack", "string too short", 2)
      end
      part = size > 0 and sub(part, 1, size) or part
      part = option == "s" and part .. "\0" or part
    elseif option == "x" then
      part = "\0"
    elseif SIZES[option] then
      position = position + 1
      local value = check_value(values[position], position, "number")
      if option == "f" or option == "d" then
        part = float_bytes(value, size)
      else
        part = integer_bytes(value, size)
      end
      part = mode.is_big and reverse(part) or part
    else
      at = set_mode(mode, option, format, at, "pack", 2)
      part = ""
    end
    count = count + 1
    parts[count] = left_out > 0 and rep("\0", left_out) .. part or part
    total = total + left_out + #part
  end
  return concat(parts)
end

-- ----------------------------------------------------------------- unpacking

-- Decode a little-endian integer. Bytes after the eighth are ignored.
local function read_integer(bytes, is_signed)
  local low, high = 0, 0
  for index = min(#bytes, 8), 1, -1 do
    if index > 4 then
      high = high * 256 + byte(bytes, index)
    else
      low = low * 256 + byte(bytes, index)
    end
  end
  -- Redis takes the position of the sign bit from the size, modulo 64.
  local bits = (#bytes * 8 - 1) % 64
  if is_signed and bits >= 32 then
    local half = 2 ^ (bits - 32)
    high = high < half and high or high % half - half
  elseif is_signed and (high > 0 or low >= 2 ^ bits) then
    return low % 2 ^ bits - 2 ^ bits
  end
  return high * TWO_32 + low
end

local NAN = tonumber("nan") or 0 / 0

local function read_float(bytes)
  local size = #bytes
  local high = read_integer(sub(bytes, -4))
  local low = size == 8 and read_integer(sub(bytes, 1, 4)) or 0
  local digit_bits, exponent_max = size == 8 and 52 or 23, size == 8 and 2047 or 255
  local unit = size == 8 and 2 ^ 20 or 2 ^ 23
  local exponent = floor(high / unit) % (exponent_max + 1)
  local digits = size == 8 and high % unit * TWO_32 + low or high % unit
  local least = 2 - (exponent_max + 1) / 2 - digit_bits
  local value
  if exponent == exponent_max then
    value = digits == 0 and huge or NAN
  elseif exponent == 0 then
    value = ldexp(digits, least)
  else
    value = ldexp(digits + 2 ^ digit_bits, exponent - 1 + least)
  end
  return high >= TWO_32 / 2 and -value or value
end

local function unpack_values(...)
  local format, text, offset = ...
  local arguments = select("#", ...)
  format = check_format(format, "unpack", arguments)
  if type(text) ~= "string" and type(text) ~= "number" then
    local kind = arguments < 2 and "no value" or type(text)
    bad_argument(2, "unpack", "string expected, got " .. kind, 2)
  end
  text = text .. ""
  if offset ~= nil then
    local number = type(offset) == "string" and tonumber(offset) or offset
    if type(number) ~= "number" then
      bad_argument(3, "unpack", "number expected, got " .. type(offset), 2)
    end
    offset = number < 0 and ceil(number) or floor(number)
    if offset == 0 then
      bad_argument(3, "unpack", "offset must be 1 or greater", 2)
    end
  end
  local mode = { alignment = 1, is_big = false }
  local results, count, at = {}, 0, 1
  -- The position after the bytes read so far.
  local place = offset or 1
  while at <= #format do
    local option, size
    option, size, at = read_option(format, at, 2)
    place = place + padding(mode, option, size, place - 1)
    if place < 1 or place - 1 > #text - size then
      bad_argument(2, "unpack", "data string too short", 2)
    elseif count == RESULTS_MAX then
      error("stack overflow (too many results)", 2)
    end
    if option == "c" then
      if size == 0 then
        size = count > 0 and tonumber(results[count])
        if not size then
          error("format 'c0' needs a previous size", 2)
        end
        -- Sizes of 2^64 and above become zero, as they do when packed.
        size = size >= 2 * TWO_63 and 0 or size < 0 and ceil(size) or floor(size)
        if not (size >= 0 and place - 1 <= #text - size) then
          bad_argument(2, "unpack", "data string too short", 2)
        end
        count = count - 1
      end
      count = count + 1
      results[count] = sub(text, place, place + size - 1)
    elseif option == "s" then
      local zero = find(text, "\0", place, true)
      if not zero then
        error("unfinished string in data", 2)
      end
      count = count + 1
      results[count] = sub(text, place, zero - 1)
      size = zero + 1 - place
    elseif option == "x" then
      size = 1
    elseif SIZES[option] then
      local bytes = sub(text, place, place + size - 1)
      bytes = mode.is_big and reverse(bytes) or bytes
      count = count + 1
      if option == "f" or option == "d" then
        results[count] = read_float(bytes)
      else
        results[count] = read_integer(bytes, IS_SIGNED[option])
      end
    else
      at = set_mode(mode, option, format, at, "unpack", 2)
    end
    place = place + size
  end
  results[count + 1] = place
  return unpack(results, 1, count + 1)
end

local function size_of(...)
  local format = check_format((...), "size", select("#", ...))
  local mode = { alignment = 1, is_big = false }
  local total, at = 0, 1
  while at <= #format do
    local option, size
    option, size, at = read_option(format, at, 2)
    total = total + padding(mode, option, size, total) + size
    if option == "s" or option == "c" and size == 0 then
      local name = option == "s" and "s" or "c0"
      bad_argument(1, "size", "option '" .. name .. "' has no fixed size", 2)
    elseif not find(option, "^%w") then
      at = set_mode(mode, option, format, at, "size", 2)
    end
  end
  return total
end

return { pack = pack, unpack = unpack_values, size = size_of }
