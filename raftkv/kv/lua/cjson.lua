-- The `cjson` library for scripts, with the settings, limits and error texts of Redis 7.0.
--
-- Takes the JSON null value and `check_time` of bounded.lua; returns the library.
-- Settings persist with the library; cjson.new() returns a copy with its own settings.
--
-- The encoder and decoder recurse exactly once per nesting level, so the depth
-- also gives the stack level of the caller, whose line number an error message
-- must report.

local null, check_time = ...

local byte, char, find, format = string.byte, string.char, string.find, string.format
local gsub, lower, match, sub = string.gsub, string.lower, string.match, string.sub
local concat, ceil, floor, huge = table.concat, math.ceil, math.floor, math.huge
local error, next, rawget, select = error, next, rawget, select
local tonumber, type = tonumber, type

local INT_MAX = 2147483647
local NAMES_MAX = 1000
local NAME_BYTES_MAX = 100
-- Bytes processed between clock checks.
local PIECE_BYTES = 65536

-- ------------------------------------------------------------------ encoding

local ESCAPED = '[%z\1-\31"\\/\127]'
-- Matches up to the first such byte, several times faster than a search for it.
local UNTIL_ESCAPED = "^[_-~0-[#-. !%]^\128-\255]*()"
local ESCAPES = {
  ['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\127"] = "\\u007f",
  ["\b"] = "\\b", ["\t"] = "\\t", ["\n"] = "\\n", ["\f"] = "\\f", ["\r"] = "\\r",
}
for code = 0, 31 do
  local one = char(code)
  ESCAPES[one] = ESCAPES[one] or format("\\u%04x", code)
end

-- Escape a string for use between quotes.
local function escaped(text)
  if #text <= PIECE_BYTES then
    return match(text, UNTIL_ESCAPED) <= #text and gsub(text, ESCAPED, ESCAPES) or text
  end
  local pieces = {}
  for first = 1, #text, PIECE_BYTES do
    pieces[#pieces + 1] = escaped(sub(text, first, first + PIECE_BYTES - 1))
    check_time()
  end
  return concat(pieces)
end

-- Return a table's length as an array; 0 or less if it is encoded as an object.
local function array_length(value, settings, level)
  local most, count = 0, 0
  for key in next, value do
    if type(key) ~= "number" or key < 1 or floor(key) ~= key then
      return -1
    end
    if key > most then
      -- Redis keeps the length in 32 bits: a greater key turns the table into an object.
      most = key <= INT_MAX and key or -INT_MAX - 1
    end
    count = count + 1
  end
  local ratio = settings.sparse_ratio
  if ratio > 0 and most > count * ratio and most > settings.sparse_safe then
    if not settings.sparse_convert then
      error("Cannot serialise table: excessively sparse array", level + 1)
    end
    return -1
  end
  return most
end

-- Encode a value that has no fast path: a boolean, null or a special case of number.
local function other_text(value, settings, level)
  if value == true then
    return "true"
  elseif value == false then
    return "false"
  elseif value == nil or value == null then
    return "null"
  elseif type(value) ~= "number" then
    error("Cannot serialise " .. type(value) .. ": type not supported", level + 1)
  elseif value - value == 0 then
    return format(settings.number_format, value)
  elseif not settings.encode_invalid then
    error("Cannot serialise number: must not be NaN or Inf", level + 1)
  elseif settings.encode_invalid == "null" then
    return "null"
  end
  return value ~= value and "nan" or value > 0 and "inf" or "-inf"
end

-- Cache of encoded field names with quotes and colon, because the same few recur.
local names, name_count = {}, 0

local function quote_name(name)
  local quoted = '"' .. escaped(name) .. '":'
  if #name <= NAME_BYTES_MAX then
    if name_count == NAMES_MAX then
      names, name_count = {}, 0
    end
    name_count = name_count + 1
    names[name] = quoted
  end
  return quoted
end

-- Append a table after the first `size` parts of `out`; return the new number of parts.
local function write(value, out, size, depth, settings)
  local level = depth + 2
  if depth > settings.encode_depth then
    error("Cannot serialise, excessive nesting (" .. depth .. ")", level)
  end
  local length = array_length(value, settings, level)
  local is_array = length > 0
  local before = is_array and "[" or "{"
  -- Numbers in `out` are written with 14 digits when the parts are joined.
  local is_plain = settings.number_precision == 14
  local index, key, item = 0, nil, nil
  while true do
    if is_array then
      if index == length then
        break
      end
      index = index + 1
      item = rawget(value, index)
    else
      key, item = next(value, key)
      if key == nil then
        break
      end
      local name = names[key]
      if not name then
        if type(key) == "string" then
          name = quote_name(key)
        elseif type(key) == "number" then
          name = '"' .. other_text(key, settings, level) .. '":'
        else
          local problem = ": table key must be a number or string"
          error("Cannot serialise " .. type(key) .. problem, level)
        end
      end
      before = before .. name
    end
    size = size + 1
    out[size] = before
    local kind = type(item)
    if kind == "string" then
      if #item > PIECE_BYTES or match(item, UNTIL_ESCAPED) <= #item then
        item = escaped(item)
      end
      size = size + 1
      out[size] = '"' .. item .. '"'
    elseif kind == "table" then
      size = write(item, out, size, depth + 1, settings)
    else
      size = size + 1
      if kind == "number" and is_plain and item - item == 0 then
        out[size] = item
      else
        out[size] = other_text(item, settings, level)
      end
    end
    before = ","
  end
  size = size + 1
  -- An empty table is an object.
  out[size] = is_array and "]" or before == "{" and "{}" or "}"
  return size
end

-- ------------------------------------------------------------------ decoding
-- The input ends at its first zero byte.

local BLANK = { [9] = true, [10] = true, [13] = true, [32] = true }
local NOT_BLANK = "[^ \t\n\r]"
local UNESCAPED = {
  b = "\b", f = "\f", n = "\n", r = "\r", t = "\t", ['"'] = '"', ["\\"] = "\\", ["/"] = "/",
}
local TOKENS = {
  ["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END",
  [":"] = "T_COLON", [","] = "T_COMMA", [""] = "T_END",
}

-- Fast path: matches almost every key with its colon.
local PLAIN_KEY = '^"([^"\\]*)": ?()'
-- Fast path: matches almost every number; and the characters that would continue one.
local PLAIN_NUMBER = "^(%-?%d+%.?%d*)()"
local PLAIN_VALID_NUMBER = "^(%-?[1-9]%d*%.?%d*)()"
local MORE_OF_NUMBER = { [69] = true, [88] = true, [101] = true, [120] = true }

local function utf8(code)
  if code < 0x80 then
    return char(code)
  elseif code < 0x800 then
    return char(0xC0 + floor(code / 64), 0x80 + code % 64)
  elseif code < 0x10000 then
    return char(0xE0 + floor(code / 4096), 0x80 + floor(code / 64) % 64, 0x80 + code % 64)
  end
  return char(
    0xF0 + floor(code / 262144),
    0x80 + floor(code / 4096) % 64,
    0x80 + floor(code / 64) % 64,
    0x80 + code % 64
  )
end

-- Decode \uXXXX or a surrogate pair; return the character and the next position.
local function read_unicode(text, at)
  local digits = match(text, "^\\u(%x%x%x%x)", at)
  local code = digits and tonumber(digits, 16)
  if not code or code >= 0xDC00 and code < 0xE000 then
    return nil
  elseif code < 0xD800 or code >= 0xE000 then
    return utf8(code), at + 6
  end
  digits = match(text, "^\\u([Dd][C-Fc-f]%x%x)", at + 6)
  if not digits then
    return nil
  end
  return utf8(0x10000 + (code - 0xD800) * 1024 + tonumber(digits, 16) - 0xDC00), at + 12
end

-- Decode a string that may contain escapes, starting at its opening quote. Return it and
-- the position after its closing quote, or nil, a position and the error.
local function read_string(text, at)
  at = at + 1
  local parts, size = {}, 0
  while true do
    local stop = find(text, '["\\]', at)
    if not stop then
      return nil, #text + 1, "unexpected end of string"
    end
    if stop > at then
      size = size + 1
      parts[size] = sub(text, at, stop - 1)
    end
    if byte(text, stop) == 34 then
      return concat(parts, "", 1, size), stop + 1, "T_STRING"
    end
    local letter = sub(text, stop + 1, stop + 1)
    local one
    if letter == "u" then
      one, at = read_unicode(text, stop)
      if not one then
        return nil, stop, "invalid unicode escape code"
      end
    else
      one, at = UNESCAPED[letter], stop + 2
      if not one then
        return nil, stop, "invalid escape code"
      end
    end
    size = size + 1
    parts[size] = one
  end
end

-- Decode a number in any form that strtod accepts. Return it and the next
-- position, or nil, the position and what was found instead.
local function read_number(text, at, settings)
  local first = byte(text, at)
  local start = (first == 43 or first == 45) and at + 1 or at
  local name = lower(sub(text, start, start + 2))
  local is_name = name == "inf" or name == "nan"
  local is_odd = first == 43 or is_name or find(text, "^0[%dxX]", start)
  if not find(text, "^[%d-]", at) and not (is_odd and settings.decode_invalid) then
    return nil, at, "invalid token"
  elseif is_odd and not settings.decode_invalid then
    return nil, at, "invalid number"
  end
  local stop
  if name == "inf" then
    stop = start + (lower(sub(text, start, start + 7)) == "infinity" and 8 or 3)
  elseif name == "nan" then
    stop = match(text, "^%([%w_]*%)()", start + 3) or start + 3
  elseif find(text, "^0[xX]%.?%x", start) then
    stop = match(text, "^%x*%.?%x*()", start + 2)
    stop = match(text, "^[pP][+-]?%d+()", stop) or stop
  elseif find(text, "^%.?%d", start) then
    stop = match(text, "^%d*%.?%d*()", start)
    stop = match(text, "^[eE][+-]?%d+()", stop) or stop
  else
    return nil, at, "invalid number"
  end
  return tonumber(sub(text, at, stop - 1)), stop, "T_NUMBER"
end

-- Read one token. Return its value, the next position and its name; for a token
-- without a value, return nil, its position, and its name or an error.
local function read_token(text, at, settings)
  local first = sub(text, at, at)
  if first == '"' then
    return read_string(text, at)
  elseif TOKENS[first] then
    return nil, at, TOKENS[first]
  elseif first == "t" and sub(text, at, at + 3) == "true" then
    return true, at + 4, "T_BOOLEAN"
  elseif first == "f" and sub(text, at, at + 4) == "false" then
    return false, at + 5, "T_BOOLEAN"
  elseif first == "n" and sub(text, at, at + 3) == "null" then
    return null, at + 4, "T_NULL"
  end
  return read_number(text, at, settings)
end

-- Raise the error for an unexpected token at a position.
local function fail(text, at, expected, settings, level)
  local value, place, found = read_token(text, at, settings)
  if value == nil then
    at = place
  end
  error("Expected " .. expected .. " but found " .. found .. " at character " .. at, level + 1)
end

-- Position of the next backslash in the unread input; huge if there is none.
local escape = huge

-- Decode an array or object from after its opening bracket; return it and the next position.
local function read(text, at, depth, settings, is_object)
  local level = depth + 2
  if depth > settings.decode_depth then
    error(
      "Found too many nested data structures (" .. depth .. ") at character " .. at - 1,
      level
    )
  end
  local result, key = {}, 0
  local closing = is_object and 125 or 93
  local first = byte(text, at)
  if BLANK[first] then
    at = find(text, NOT_BLANK, at) or #text + 1
    first = byte(text, at)
  end
  if first == closing then
    return result, at + 1
  end
  while true do
    if is_object then
      local name, behind = match(text, PLAIN_KEY, at)
      if name then
        key, at = name, behind
        first = byte(text, at)
      else
        if first == 34 then
          name, behind = read_string(text, at)
        end
        if not name then
          fail(text, at, "object key string", settings, level)
        end
        key, at = name, behind
        if escape < at then
          escape = find(text, "\\", at, true) or huge
        end
        first = byte(text, at)
        if BLANK[first] then
          at = find(text, NOT_BLANK, at) or #text + 1
          first = byte(text, at)
        end
        if first ~= 58 then
          fail(text, at, "colon", settings, level)
        end
        at = at + 1
        first = byte(text, at)
      end
      if BLANK[first] then
        at = find(text, NOT_BLANK, at) or #text + 1
        first = byte(text, at)
      end
    else
      key = key + 1
    end
    if first == 123 or first == 91 then
      result[key], at = read(text, at + 1, depth + 1, settings, first == 123)
    else
      local stop = first == 34 and find(text, '"', at + 1, true)
      local digits, behind
      if not stop then
        digits, behind = match(text, settings.decode_plain, at)
      end
      if stop and stop < escape then
        result[key], at = sub(text, at + 1, stop - 1), stop + 1
      elseif digits and not MORE_OF_NUMBER[byte(text, behind)] then
        result[key], at = tonumber(digits), behind
      else
        local value, behind = read_token(text, at, settings)
        if value == nil then
          fail(text, at, "value", settings, level)
        end
        result[key], at = value, behind
        if first == 34 then
          escape = find(text, "\\", at, true) or huge
        end
      end
    end
    local second
    first, second = byte(text, at, at + 1)
    if BLANK[first] then
      at = find(text, NOT_BLANK, at) or #text + 1
      first, second = byte(text, at, at + 1)
    end
    if first == 44 then
      at, first = at + 1, second
      if BLANK[first] then
        at = find(text, NOT_BLANK, at) or #text + 1
        first = byte(text, at)
      end
    elseif first == closing then
      return result, at + 1
    else
      local expected = is_object and "comma or object end" or "comma or array end"
      fail(text, at, expected, settings, level)
    end
  end
end

-- ------------------------------------------------------------------- library

local function bad_argument(position, name, problem, level)
  error("bad argument #" .. position .. " to '" .. name .. "' (" .. problem .. ")", level + 1)
end

-- Check that a setting function has at most `most` arguments.
local function check_count(count, most, name)
  if count > most then
    bad_argument(most + 1, name, "found too many arguments", 3)
  end
end

-- Return a numeric setting, updated if a value is given.
local function number_setting(value, now, low, high, position, name)
  if value == nil then
    return now
  end
  local number = type(value) ~= "boolean" and tonumber(value)
  if not number then
    bad_argument(position, name, "number expected, got " .. type(value), 3)
  end
  number = number < 0 and ceil(number) or floor(number)
  if not (low <= number and number <= high) then
    bad_argument(1, name, "expected integer between " .. low .. " and " .. high, 3)
  end
  return number
end

-- Return an on/off (or null) setting, updated if a value is given.
local function choice_setting(value, now, name, may_be_null)
  if value == nil then
    return now
  elseif value == true or value == "on" then
    return true
  elseif value == false or value == "off" then
    return false
  elseif value == "null" and may_be_null then
    return "null"
  elseif type(value) ~= "string" and type(value) ~= "number" then
    bad_argument(1, name, "string expected, got " .. type(value), 3)
  end
  bad_argument(1, name, "invalid option '" .. value .. "'", 3)
end

local function new()
  local settings = {
    encode_depth = 1000,
    decode_depth = 1000,
    sparse_convert = false,
    sparse_ratio = 2,
    sparse_safe = 10,
    number_precision = 14,
    number_format = "%.14g",
    encode_invalid = false,
    decode_invalid = true,
    decode_plain = PLAIN_NUMBER,
    keep_buffer = true,
  }
  local cjson = { _NAME = "cjson", _VERSION = "2.1.0", null = null, new = new }

  function cjson.encode(...)
    if select("#", ...) ~= 1 then
      bad_argument(1, "encode", "expected 1 argument", 2)
    end
    local value = ...
    local kind = type(value)
    if kind == "table" then
      local out = {}
      local size = write(value, out, 0, 1, settings)
      return concat(out, "", 1, size)
    elseif kind == "string" then
      return '"' .. escaped(value) .. '"'
    end
    local text = other_text(value, settings, 2)
    return text
  end

  function cjson.decode(...)
    if select("#", ...) ~= 1 then
      bad_argument(1, "decode", "expected 1 argument", 2)
    end
    local text = ...
    if type(text) ~= "string" then
      if type(text) ~= "number" then
        bad_argument(1, "decode", "string expected, got " .. type(text), 2)
      end
      text = text .. ""
    end
    if #text > PIECE_BYTES then
      check_time()
    end
    local zero = find(text, "\0", 1, true)
    if zero then
      if zero <= 2 and #text > 1 then
        error("JSON parser does not support UTF-16 or UTF-32", 2)
      end
      text = sub(text, 1, zero - 1)
    end
    local at = find(text, NOT_BLANK) or #text + 1
    local first = byte(text, at)
    local value, behind
    if first == 123 or first == 91 then
      escape = find(text, "\\", 1, true) or huge
      value, behind = read(text, at + 1, 1, settings, first == 123)
    else
      value, behind = read_token(text, at, settings)
      if value == nil then
        fail(text, at, "value", settings, 2)
      end
    end
    if behind <= #text and find(text, NOT_BLANK, behind) then
      fail(text, find(text, NOT_BLANK, behind), "the end", settings, 2)
    end
    return value
  end

  function cjson.encode_sparse_array(...)
    local name = "encode_sparse_array"
    check_count(select("#", ...), 3, name)
    local convert, ratio, safe = ...
    settings.sparse_convert = choice_setting(convert, settings.sparse_convert, name)
    settings.sparse_ratio = number_setting(ratio, settings.sparse_ratio, 0, INT_MAX, 2, name)
    settings.sparse_safe = number_setting(safe, settings.sparse_safe, 0, INT_MAX, 3, name)
    return settings.sparse_convert, settings.sparse_ratio, settings.sparse_safe
  end

  function cjson.encode_max_depth(...)
    check_count(select("#", ...), 1, "encode_max_depth")
    local depth = number_setting((...), settings.encode_depth, 1, INT_MAX, 1, "encode_max_depth")
    settings.encode_depth = depth
    return depth
  end

  function cjson.decode_max_depth(...)
    check_count(select("#", ...), 1, "decode_max_depth")
    local depth = number_setting((...), settings.decode_depth, 1, INT_MAX, 1, "decode_max_depth")
    settings.decode_depth = depth
    return depth
  end

  function cjson.encode_number_precision(...)
    local name = "encode_number_precision"
    check_count(select("#", ...), 1, name)
    local precision = number_setting((...), settings.number_precision, 1, 14, 1, name)
    settings.number_precision = precision
    settings.number_format = "%." .. precision .. "g"
    return precision
  end

  -- Has no effect: there is no buffer to keep.
  function cjson.encode_keep_buffer(...)
    check_count(select("#", ...), 1, "encode_keep_buffer")
    settings.keep_buffer = choice_setting((...), settings.keep_buffer, "encode_keep_buffer")
    return settings.keep_buffer
  end

  function cjson.encode_invalid_numbers(...)
    local name = "encode_invalid_numbers"
    check_count(select("#", ...), 1, name)
    settings.encode_invalid = choice_setting((...), settings.encode_invalid, name, true)
    return settings.encode_invalid
  end

  function cjson.decode_invalid_numbers(...)
    local name = "decode_invalid_numbers"
    check_count(select("#", ...), 1, name)
    settings.decode_invalid = choice_setting((...), settings.decode_invalid, name)
    settings.decode_plain = settings.decode_invalid and PLAIN_NUMBER or PLAIN_VALID_NUMBER
    return settings.decode_invalid
  end

  return cjson
end

return new()
