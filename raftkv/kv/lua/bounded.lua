-- Wrappers for Lua's standard library that enforce the time limit of a script.
--
-- The hook that stops a script runs after a number of instructions, and a native function
-- counts as one however long it takes. So no native call may take longer than one pass over
-- the script's memory, and the hook is called right after any call that may have been slow.
--
-- Takes the limits on the memory that one step may add; see interpreter.py. Returns the
-- replacement functions by library name, plus `check_time`, `int_of` and `is_too_much`. The
-- pattern functions are in patterns.lua.

local AT_ONCE_BYTES_MIN, GROWTH_FACTOR, AT_ONCE_BYTES_MAX = ...

local gethook, gsub, concat, insert = debug.gethook, string.gsub, table.concat, table.insert
local ceil, floor, min = math.ceil, math.floor, math.min
local error, gcinfo, pcall, rawget, rawset = error, gcinfo, pcall, rawget, rawset
local select, tonumber, type = select, tonumber, type

-- While Lua uses at most this much memory, no string or table can be large. Idle, it uses 530.
local LITTLE_KB = 1280
-- Work limits for one native call.
local MOVED_UNCHECKED = 1000
local MOVED_AT_ONCE = 1000000
local JOINED_AT_ONCE = 10000
local SORTED_AT_ONCE = 2000
local COMPARED_BYTES_MAX = 1000
local REPEATED_AT_ONCE = 10000
local NO_MEMORY = "not enough memory"

-- Stop the script if its time limit has passed.
local function check_time()
  local hook = gethook()
  if hook then
    hook()
  end
end

-- Whether one native call may not handle so many bytes.
local function is_too_much(size)
  return size > AT_ONCE_BYTES_MIN and size > min(GROWTH_FACTOR * gcinfo() * 1024, AT_ONCE_BYTES_MAX)
end

-- Return the results of pcall on a native function, or raise its error at the script's line.
-- Must be the last call in a wrapper.
local function finished(name, ok, ...)
  if gcinfo() > LITTLE_KB then
    check_time()
  end
  if ok then
    return ...
  elseif ... == NO_MEMORY then
    error(NO_MEMORY, 0)
  end
  error((gsub(..., "to '%?'", "to '" .. name .. "'")), 3)
end

-- Wrap a function that makes one pass over its argument.
local function linear(name, native)
  return function(...)
    return finished(name, pcall(native, ...))
  end
end

-- Wrap a function that may be passed the same long string thousands of times.
local function variadic(name, native)
  return function(...)
    local count = select("#", ...)
    if count > 4 then
      local arguments, size = { ... }, 0
      for position = 1, count do
        size = size + (type(arguments[position]) == "string" and #arguments[position] or 0)
      end
      if is_too_much(size) then
        error(NO_MEMORY, 0)
      end
    end
    return finished(name, pcall(native, ...))
  end
end

-- Convert an argument to a C int as Lua does; nil if it is not a number.
local function int_of(value)
  local number = (type(value) == "number" or type(value) == "string") and tonumber(value)
  if not number then
    return nil
  elseif not (number > -2 ^ 53 and number < 2 ^ 53) then
    return 0
  end
  number = number < 0 and ceil(number) or floor(number)
  return (number + 2 ^ 31) % 2 ^ 32 - 2 ^ 31
end

-- ------------------------------------------------------------------- strings

local strings = {
  char = variadic("char", string.char),
  format = variadic("format", string.format),
  lower = linear("lower", string.lower),
  reverse = linear("reverse", string.reverse),
  upper = linear("upper", string.upper),
}
local rep = string.rep

-- Native rep copies byte by byte, even if the string is empty or the result cannot fit.
local function repeated(text, count)
  if count < 2 or #text * count <= REPEATED_AT_ONCE then
    return count == 1 and text or rep(text, count)
  end
  local half = repeated(text, floor(count / 2))
  if #half > LITTLE_KB * 1024 then
    check_time()
  end
  return count % 2 == 0 and half .. half or half .. half .. text
end

function strings.rep(...)
  local text, wanted = ...
  local count = int_of(wanted)
  if not count or type(text) ~= "string" and type(text) ~= "number" then
    return finished("rep", pcall(rep, ...))
  end
  text = text .. ""
  if #text * tonumber(wanted) > AT_ONCE_BYTES_MAX or #text * count > AT_ONCE_BYTES_MAX then
    error(NO_MEMORY, 0)
  end
  return finished("rep", true, text == "" and "" or repeated(text, count))
end

-- -------------------------------------------------------------------- tables
-- The length of a table with holes may be far greater than the number of its elements.

local tables = { maxn = linear("maxn", table.maxn) }
local remove, sort = table.remove, table.sort

function tables.insert(...)
  local list, position, value = ...
  local count = select("#", ...)
  if type(list) == "table" then
    if count == 2 then
      return insert(list, position)
    end
    position = count == 3 and int_of(position)
    if position and #list - position > MOVED_AT_ONCE then
      for index = #list, position, -1 do
        rawset(list, index + 1, rawget(list, index))
      end
      rawset(list, position, value)
      return
    elseif position and #list - position > MOVED_UNCHECKED then
      check_time()
    end
  end
  return finished("insert", pcall(insert, ...))
end

function tables.remove(...)
  local list, position = ...
  position = type(list) == "table" and position and int_of(position)
  local moved = position and position >= 1 and #list - position or 0
  if moved <= MOVED_AT_ONCE then
    if moved > MOVED_UNCHECKED then
      check_time()
    end
    return finished("remove", pcall(remove, ...))
  end
  local removed, last = rawget(list, position), #list
  for index = position, last - 1 do
    rawset(list, index, rawget(list, index + 1))
  end
  rawset(list, last, nil)
  return removed
end

function tables.concat(...)
  local list, separator, first, last = ...
  if type(list) == "table" then
    first, last = first == nil and 1 or int_of(first), last == nil and #list or int_of(last)
  end
  if type(list) ~= "table" or not first or not last or last - first < JOINED_AT_ONCE then
    return finished("concat", pcall(concat, ...))
  end
  local parts = {}
  for from = first, last, JOINED_AT_ONCE do
    local ok, part = pcall(concat, list, separator, from, min(from + JOINED_AT_ONCE - 1, last))
    if not ok then
      return finished("concat", false, part)
    end
    parts[#parts + 1] = part
    check_time()
  end
  return concat(parts, separator)
end

-- Wrap a function so that its calls count as instructions, even if it is native.
local function counted(f)
  return function(one, other)
    return (f(one, other))
  end
end

local function is_less(one, other)
  return one < other
end

local function is_quickly_sorted(list)
  if #list > SORTED_AT_ONCE then
    return false
  end
  for index = 1, #list do
    local element = rawget(list, index)
    local is_short = type(element) == "string" and #element <= COMPARED_BYTES_MAX
    if not is_short and type(element) ~= "number" then
      return false
    end
  end
  return true
end

function tables.sort(...)
  local list, before = ...
  if type(list) ~= "table" or before ~= nil and type(before) ~= "function" then
    return finished("sort", pcall(sort, ...))
  elseif before then
    return sort(list, counted(before))
  elseif is_quickly_sorted(list) then
    return sort(list)
  end
  local ok, problem = pcall(sort, list, is_less)
  if not ok then
    error(type(problem) == "string" and gsub(problem, "^bounded:%d+: ", "") or problem, 0)
  end
end

for _, name in ipairs({ "foreach", "foreachi" }) do
  local native = table[name]
  tables[name] = function(...)
    local list, f = ...
    if type(list) == "table" and type(f) == "function" then
      return native(list, counted(f))
    end
    return finished(name, pcall(native, ...))
  end
end

return {
  check_time = check_time,
  int_of = int_of,
  is_too_much = is_too_much,
  math = { max = variadic("max", math.max), min = variadic("min", math.min) },
  string = strings,
  table = tables,
}
