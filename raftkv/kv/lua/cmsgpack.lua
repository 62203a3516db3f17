-- The `cmsgpack` library for scripts, with the functions, limits and error texts of Redis 7.0.
--
-- Like Redis, it supports MessagePack without binary data, extensions and
-- timestamps. Whole numbers are written as integers, and other numbers as 4-byte
-- floats if that is exact. Unsupported values, and tables that are nested too
-- deeply, become nil.
--
-- The decoder recurses exactly once per nesting level, so the depth also gives
-- the stack level of the caller, whose line number an error message
-- must report.

local byte, char, sub = string.byte, string.char, string.sub
local concat = table.concat
local ceil, floor, huge = math.ceil, math.floor, math.huge
local frexp, ldexp = math.frexp, math.ldexp
local error, next, rawget, select = error, next, rawget, select
local tonumber, tostring, type, unpack = tonumber, tostring, type, unpack

local PACK_DEPTH_MAX = 16
-- Roughly the capacity of the Lua stack in Redis.
local PACK_ARGUMENTS_MAX = 4000
local UNPACK_DEPTH_MAX = 3999
local UNPACK_VALUES_MAX = 7996

local TWO_32 = 2 ^ 32
local TWO_63 = 2 ^ 63

-- ------------------------------------------------------------------- packing

-- The integers that are encoded in one byte.
local SHORT = {}
for value = -32, 127 do
  SHORT[value] = char(value % 256)
end

-- The headers of short strings, by size.
local STRING_HEADS = {}
for size = 0, 31 do
  STRING_HEADS[size] = char(160 + size)
end

-- Encode an unsigned 32-bit integer in four bytes.
local function four_bytes(value)
  local fourth = value % 256
  value = (value - fourth) / 256
  local third = value % 256
  value = (value - third) / 256
  local second = value % 256
  return char((value - second) / 256, second, third, fourth)
end

local function pack_integer(value)
  local low = value % TWO_32
  if value >= 0 then
    if value < 256 then
      return char(204, value)
    elseif value < 65536 then
      return char(205, floor(value / 256), value % 256)
    elseif value < TWO_32 then
      return "\206" .. four_bytes(value)
    end
    return "\207" .. four_bytes((value - low) / TWO_32) .. four_bytes(low)
  elseif value >= -128 then
    return char(208, value + 256)
  elseif value >= -32768 then
    return char(209, floor(value / 256) + 256, value % 256)
  elseif value >= -TWO_32 / 2 then
    return "\210" .. four_bytes(low)
  end
  return "\211" .. four_bytes((value - low) / TWO_32 + TWO_32) .. four_bytes(low)
end

local function pack_float(value)
  if value ~= value then
    return (sub(tostring(value), 1, 1) == "-" and "\203\255" or "\203\127") .. "\248\0\0\0\0\0\0"
  end
  local sign = value < 0 and TWO_32 / 2 or 0
  if value == huge or value == -huge then
    return "\202" .. four_bytes(sign + 0x7F800000)
  end
  local fraction, exponent = frexp(value < 0 and -value or value)
  if exponent <= 128 then
    -- Numbers below 2^-126 are subnormal and have fewer mantissa bits.
    local digits = exponent > -126 and fraction * 2 ^ 24 or ldexp(fraction, exponent + 149)
    if digits % 1 == 0 then
      local biased = exponent > -126 and (exponent + 125) * 2 ^ 23 or 0
      return "\202" .. four_bytes(sign + biased + digits)
    end
  end
  local digits = exponent > -1022 and fraction * 2 ^ 53 or ldexp(fraction, exponent + 1074)
  local biased = exponent > -1022 and (exponent + 1021) * 2 ^ 20 or 0
  local low = digits % TWO_32
  return "\203" .. four_bytes(sign + biased + (digits - low) / TWO_32) .. four_bytes(low)
end

-- Encode the header of a string, array or map. A small size is part of the type
-- code; a larger one follows the code in one, two or four bytes.
local function pack_size(size, few, few_max, one, two, four)
  if size <= few_max then
    return char(few + size)
  elseif one and size < 256 then
    return char(one, size)
  elseif size < 65536 then
    return char(two, floor(size / 256), size % 256)
  end
  return char(four) .. four_bytes(size)
end

-- Append a value after the first `size` parts of `out`; return the new number of parts.
local function write(value, out, size, depth)
  local kind = type(value)
  size = size + 1
  if kind == "string" then
    out[size] = (STRING_HEADS[#value] or pack_size(#value, 160, 31, 217, 218, 219)) .. value
  elseif kind == "number" then
    if value % 1 == 0 and value >= -TWO_63 and value < TWO_63 then
      out[size] = SHORT[value] or pack_integer(value)
    else
      out[size] = pack_float(value)
    end
  elseif kind == "boolean" then
    out[size] = value and "\195" or "\194"
  elseif kind ~= "table" or depth == PACK_DEPTH_MAX then
    out[size] = "\192"
  else
    local count, most, is_array = 0, 0, true
    for key in next, value do
      count = count + 1
      if is_array then
        if type(key) == "number" and key > 0 and key % 1 == 0 then
          most = key > most and key or most
        else
          is_array = false
        end
      end
    end
    if is_array and most == count then
      out[size] = pack_size(count, 144, 15, nil, 220, 221)
      for index = 1, count do
        size = write(rawget(value, index), out, size, depth + 1)
      end
    else
      out[size] = pack_size(count, 128, 15, nil, 222, 223)
      for key, item in next, value do
        size = write(key, out, size, depth + 1)
        size = write(item, out, size, depth + 1)
      end
    end
  end
  return size
end

local function pack(...)
  local count = select("#", ...)
  if count == 0 then
    error("bad argument #0 to 'pack' (MessagePack pack needs input.)", 2)
  elseif count > PACK_ARGUMENTS_MAX then
    error("bad argument #0 to 'pack' (Too many arguments for MessagePack pack.)", 2)
  end
  local out, size = {}, 0
  if count == 1 then
    size = write((...), out, 0, 0)
  else
    local values = { ... }
    for index = 1, count do
      size = write(values[index], out, size, 0)
    end
  end
  return concat(out, "", 1, size)
end

-- ----------------------------------------------------------------- unpacking

local NAN = tonumber("nan") or 0 / 0

-- Decode an IEEE float from its sign, its biased exponent, the maximum of that
-- exponent, and its mantissa as an integer.
local function float(is_negative, exponent, exponent_max, digits, digits_max, least)
  local value
  if exponent == exponent_max then
    value = digits == 0 and huge or NAN
  elseif exponent == 0 then
    value = ldexp(digits, least)
  else
    value = ldexp(digits + digits_max, exponent - 1 + least)
  end
  -- Negate instead of multiplying, which would not change the sign of NaN.
  return is_negative and -value or value
end

-- Number of bytes after the type codes 202 to 223, not counting a string's content.
local FOLLOWING = {
  [202] = 4, [203] = 8, [204] = 1, [205] = 2, [206] = 4, [207] = 8,
  [208] = 1, [209] = 2, [210] = 4, [211] = 8,
  [217] = 1, [218] = 2, [219] = 4, [220] = 2, [221] = 4, [222] = 2, [223] = 4,
}

local NIL = 192
-- By type code: the other values of one byte, and the sizes of short strings.
local CONSTANTS, STRING_SIZES = {}, {}
for code = 0, 255 do
  STRING_SIZES[code] = code >= 160 and code < 192 and code - 160
end
for value, encoded in next, SHORT do
  CONSTANTS[byte(encoded)] = value
end
CONSTANTS[194], CONSTANTS[195] = false, true

-- Decode the value at a position, whose byte is `code`; return it and the next position.
local function read(text, at, depth, code)
  local size, following, is_map = STRING_SIZES[code], FOLLOWING[code], nil
  at = at + 1
  if following then
    local first, second, third, fourth = byte(text, at, at + following - 1)
    at = at + following
    if at > #text + 1 then
      error("Missing bytes in input.", depth + 3)
    elseif following == 1 then
      size = first
    elseif following == 2 then
      size = first * 256 + second
    else
      size = ((first * 256 + second) * 256 + third) * 256 + fourth
    end
    if code < 212 then
      if following == 8 then
        local high = size
        local fifth, sixth, seventh, eighth = byte(text, at - 4, at - 1)
        local low = ((fifth * 256 + sixth) * 256 + seventh) * 256 + eighth
        if code == 203 then
          local digits = high % 2 ^ 20 * TWO_32 + low
          local exponent = floor(high / 2 ^ 20) % 2048
          return float(first > 127, exponent, 2047, digits, 2 ^ 52, -1074), at
        end
        -- Redis reads unsigned 8-byte integers as signed.
        return (high < TWO_32 / 2 and high or high - TWO_32) * TWO_32 + low, at
      elseif code == 202 then
        local exponent = floor(size / 2 ^ 23) % 256
        return float(first > 127, exponent, 255, size % 2 ^ 23, 2 ^ 23, -149), at
      elseif code > 207 and first > 127 then
        return size - 256 ^ following, at
      end
      return size, at
    elseif code > 219 then
      is_map = code > 221
    end
  elseif not size then
    if not code then
      error("Missing bytes in input.", depth + 3)
    elseif code >= 128 and code < 160 then
      size, is_map = code % 16, code < 144
    elseif code == NIL or CONSTANTS[code] ~= nil then
      return CONSTANTS[code], at
    else
      error("Bad data format in input.", depth + 3)
    end
  end
  if is_map == nil then
    local behind = at + size
    if behind > #text + 1 then
      error("Missing bytes in input.", depth + 3)
    end
    return sub(text, at, behind - 1), behind
  end
  if depth > UNPACK_DEPTH_MAX then
    local kind = is_map and "hash" or "array"
    error("stack overflow (in function mp_decode_to_lua_" .. kind .. ")", depth + 3)
  end
  -- Calls take most of the time, so short keys and values of one byte are decoded in place.
  local result, length = {}, #text
  for index = 1, size do
    local key = index
    if is_map then
      code = byte(text, at)
      local key_size = STRING_SIZES[code]
      if key_size and at + key_size <= length then
        key, at = sub(text, at + 1, at + key_size), at + key_size + 1
      else
        key, at = read(text, at, depth + 1, code)
        if key == nil or key ~= key then
          read(text, at, depth + 1, byte(text, at))
          error(key and "table index is NaN" or "table index is nil", 0)
        end
      end
    end
    code = byte(text, at)
    local value = CONSTANTS[code]
    if value ~= nil or code == NIL then
      at = at + 1
    else
      value, at = read(text, at, depth + 1, code)
    end
    result[key] = value
  end
  return result, at
end

-- Raise the error for an argument of the wrong type, from a helper of a library function.
local function bad_argument(position, name, expected, value, count)
  local kind = position > count and "no value" or type(value)
  local problem = expected .. " expected, got " .. kind
  error("bad argument #" .. position .. " to '" .. name .. "' (" .. problem .. ")", 4)
end

local function check_text(text, name, count)
  if type(text) == "number" then
    return text .. ""
  elseif type(text) ~= "string" then
    bad_argument(1, name, "string", text, count)
  end
  return text
end

-- Check an argument and convert it to a C int.
local function check_int(value, position, name, count)
  local kind = type(value)
  local number = (kind == "number" or kind == "string") and tonumber(value)
  if not number then
    bad_argument(position, name, "number", value, count)
  end
  number = number < 0 and ceil(number) or floor(number)
  return (number + 2 ^ 31) % TWO_32 - 2 ^ 31
end

-- Decode the values after `offset` bytes, at most `limit` if given. Return a list with
-- the values from its second element on, its length, and the next position.
local function read_values(text, offset, limit)
  local size = #text
  if offset < 0 or limit and limit < 0 then
    error(
      "Invalid request to unpack with offset of " .. offset .. " and limit of " .. size .. ".",
      3
    )
  elseif offset > size then
    error("Start offset " .. offset .. " greater than input length " .. size .. ".", 3)
  end
  local values, count, at = { false, false }, 1, offset + 1
  while at <= size and count - 1 ~= limit do
    if count > UNPACK_VALUES_MAX then
      error(
        "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)",
        3
      )
    end
    count = count + 1
    values[count], at = read(text, at, 1, byte(text, at))
  end
  -- The number of bytes consumed, or -1 if the text is exhausted.
  values[1] = at <= size and at - 1 or -1
  return values, count
end

local function unpack_all(...)
  local text = check_text((...), "unpack", select("#", ...))
  local values, count = read_values(text, 0)
  return unpack(values, 2, count)
end

local function unpack_one(...)
  local text, offset = ...
  local count = select("#", ...)
  offset = offset == nil and 0 or check_int(offset, 2, "unpack_one", count)
  text = check_text(text, "unpack_one", count)
  local values
  values, count = read_values(text, offset, 1)
  return unpack(values, 1, count)
end

local function unpack_limit(...)
  local text, limit, offset = ...
  local count = select("#", ...)
  limit = check_int(limit, 2, "unpack_limit", count)
  offset = offset == nil and 0 or check_int(offset, 3, "unpack_limit", count)
  text = check_text(text, "unpack_limit", count)
  -- Without a limit and an offset, decode everything and return no position.
  local is_all = limit == 0 and offset == 0
  local values
  values, count = read_values(text, offset, not is_all and limit or nil)
  return unpack(values, is_all and 2 or 1, count)
end

return {
  _NAME = "cmsgpack",
  _VERSION = "lua-cmsgpack 0.4.0",
  _COPYRIGHT = "Copyright (C) 2012, Salvatore Sanfilippo",
  _DESCRIPTION = "MessagePack C implementation for Lua",
  pack = pack,
  unpack = unpack_all,
  unpack_one = unpack_one,
  unpack_limit = unpack_limit,
}
