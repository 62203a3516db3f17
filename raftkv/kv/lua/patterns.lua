-- Interruptible versions of the pattern functions of Lua 5.1.
--
-- Returns find, match, gmatch, gfind and gsub, with the same results and errors as
-- the native ones. No hook runs inside a native function, and backtracking over
-- several quantifiers can keep one busy for years. So the native functions are
-- used only when they are certain to finish quickly; otherwise a matcher built
-- from Lua functions runs.
--
-- Takes the JSON null value and `check_time` of bounded.lua.

local _, check_time = ...

local byte, find, gmatch, gsub = string.byte, string.find, string.gmatch, string.gsub
local match, sub = string.match, string.sub
local concat, ceil, floor = table.concat, math.ceil, math.floor
local max, min = math.max, math.min
local error, next, select, tonumber, type, unpack = error, next, select, tonumber, type, unpack

-- Maximum steps of one native call: a tenth of a second at most.
local NATIVE_STEPS_MAX = 4e6
-- Maximum steps of a call that is too short to need a clock check.
local QUICK_STEPS_MAX = 1e5
local NATIVE_POWER_MAX = 20
-- Bytes are compared much faster than patterns are matched.
local PLAIN_BYTES_A_STEP = 100
local FIRST_WINDOW_BYTES = 256
local KNOWN_PATTERNS_MAX = 500
local KNOWN_BYTES_MAX = 1000
local CAPTURES_MAX = 32

-- ------------------------------------------------------------------- parsing

-- Escape a character for use in a pattern.
local function quoted(one)
  return find(one, "^%p") and "%" .. one or one
end

-- Return the position after the character class that starts at `at`, or nil and an error.
local function class_end(pattern, at)
  local first = sub(pattern, at, at)
  at = at + 1
  if first == "%" then
    if at > #pattern then
      return nil, "malformed pattern (ends with '%')"
    end
    return at + 1
  elseif first ~= "[" then
    return at
  end
  if sub(pattern, at, at) == "^" then
    at = at + 1
  end
  -- The first character is never the end of the set.
  repeat
    if at > #pattern then
      return nil, "malformed pattern (missing ']')"
    end
    at = at + (sub(pattern, at, at) == "%" and at < #pattern and 2 or 1)
  until sub(pattern, at, at) == "]"
  return at + 1
end

-- Split a pattern into a sequence of items. A malformed pattern fails only when
-- a match reaches the mistake, which therefore becomes the last item.
--
-- The kinds of item are "run" (of `size` single characters), "*", "+", "-" and "?" (of one
-- class), "open", "close", "place" (position capture `index`), "again" (back reference),
-- "balance", "frontier", "end" and "wrong". The second result gives the kind of each
-- capture: "text", "place", or false if it is never closed.
local function parse(pattern, at)
  local items, count, captures = {}, 0, {}
  local function add(item)
    count = count + 1
    items[count] = item
  end
  while at <= #pattern do
    local first, second = sub(pattern, at, at), sub(pattern, at + 1, at + 1)
    if first == "(" then
      if #captures == CAPTURES_MAX then
        add({ kind = "wrong", text = "too many captures" })
        break
      end
      local is_place = second == ")"
      captures[#captures + 1] = is_place and "place"
      add({ kind = is_place and "place" or "open", index = #captures })
      at = at + (is_place and 2 or 1)
    elseif first == ")" then
      local index = #captures
      while index > 0 and captures[index] do
        index = index - 1
      end
      if index == 0 then
        add({ kind = "wrong", text = "invalid pattern capture" })
        break
      end
      captures[index] = "text"
      add({ kind = "close", index = index })
      at = at + 1
    elseif first == "$" and at == #pattern then
      add({ kind = "end" })
      break
    elseif first == "%" and second == "b" then
      if at + 3 > #pattern then
        add({ kind = "wrong", text = "unbalanced pattern" })
        break
      end
      local opening, closing = sub(pattern, at + 2, at + 2), sub(pattern, at + 3, at + 3)
      add({ kind = "balance", opening = opening, closing = closing })
      at = at + 4
    elseif first == "%" and second == "f" then
      if sub(pattern, at + 2, at + 2) ~= "[" then
        add({ kind = "wrong", text = "missing '[' after '%f' in pattern" })
        break
      end
      local behind, problem = class_end(pattern, at + 2)
      if not behind then
        add({ kind = "wrong", text = problem })
        break
      end
      add({ kind = "frontier", class = sub(pattern, at + 2, behind - 1) })
      at = behind
    elseif first == "%" and find(second, "%d") then
      local index = tonumber(second)
      if not captures[index] then
        add({ kind = "wrong", text = "invalid capture index" })
        break
      end
      add({ kind = "again", index = index, is_place = captures[index] == "place" })
      at = at + 2
    else
      local behind, problem = class_end(pattern, at)
      if not behind then
        add({ kind = "wrong", text = problem })
        break
      end
      local class = sub(pattern, at, behind - 1)
      if #class == 1 and class ~= "." then
        class = quoted(class)
      end
      local quantifier = match(pattern, "^[*+?-]", behind)
      local last = items[count]
      if quantifier then
        add({ kind = quantifier, class = class })
        behind = behind + 1
      elseif last and last.kind == "run" then
        last.size = last.size + 1
        last.classes[last.size] = class
      else
        add({ kind = "run", size = 1, classes = { class } })
      end
      at = behind
    end
  end
  return items, captures
end

-- Return the longest subject for which a native function takes at most `steps_max` steps.
--
-- With k quantifiers that are followed by another item, n bytes can be split
-- among them in (n + k choose k) ways. An unanchored start position counts as
-- one more quantifier. That number is less than
-- (n + (k + 1) / 2)^k / k!.
local function bytes_max(items, is_anchored, steps_max)
  local power, steps, longest_run = is_anchored and 0 or 1, 1, 1
  local is_followed = false
  for index = #items, 1, -1 do
    local item = items[index]
    local kind = item.kind
    if kind == "wrong" then
      -- The native functions would report a line of this file.
      return -1
    elseif kind == "balance" or kind == "again" then
      power = power + 1
    elseif is_followed and (kind == "*" or kind == "+" or kind == "-") then
      power = power + 1
    elseif is_followed and kind == "?" then
      steps = steps * 2
    end
    -- One step scans about this many bytes of a set.
    local class_steps = #(item.class or kind == "run" and concat(item.classes) or "") / 16
    longest_run = max(longest_run, item.size or 1, class_steps)
    is_followed = is_followed or kind ~= "open" and kind ~= "close" and kind ~= "place"
  end
  -- Each split may have to match a whole run of single characters.
  local most = steps_max / steps / longest_run
  if most < 1 or power > NATIVE_POWER_MAX then
    return -1
  elseif power == 0 then
    return most
  end
  for factor = 2, power do
    most = most * factor
  end
  return most ^ (1 / power) - (power + 1) / 2
end

-- ------------------------------------------------------------------ matching

-- The current subject, and a counter that changes whenever the subject does.
local text, size, round = nil, 0, 0
-- The start of each capture, and the position after its end.
local starts, stops = {}, {}
-- The pattern's error, set when a match returns position -1.
local problem

-- Call `look(window, offset)` on growing windows of the subject, starting at `from`, until it
-- returns a value. Each position costs `steps`; a match may need `overlap` further bytes.
local function in_windows(subject, from, steps, overlap, look)
  local places_max = ceil(QUICK_STEPS_MAX * 10 / steps)
  local places = min(FIRST_WINDOW_BYTES, places_max)
  while from + overlap <= #subject do
    local found = look(sub(subject, from, from + places + overlap - 1), from - 1)
    if places * steps > QUICK_STEPS_MAX / 10 then
      check_time()
    end
    if found then
      return found
    end
    from, places = from + places, min(4 * places, places_max)
  end
  return nil
end

-- Return the first position at or after `from` at which `length` bytes match `wanted`.
local function first_place(subject, wanted, from, length, is_plain)
  local steps = 1 + #wanted / (is_plain and PLAIN_BYTES_A_STEP or 16)
  if (#subject - from) * steps <= QUICK_STEPS_MAX or length == 0 then
    return (find(subject, wanted, from, is_plain))
  end
  return in_windows(subject, from, steps, length - 1, function(window, offset)
    local first = find(window, wanted, 1, is_plain)
    return first and offset + first
  end)
end

-- Return a function that maps a position to the end of the run of `class` that starts there.
local function run_of(class)
  local source = "^" .. class .. "*"
  local steps = 1 + #class / 16
  local function end_in(window, offset)
    local last = select(2, find(window, source))
    return last < #window and offset + last
  end
  local known_round, from, to = 0, 0, 0
  return function(at)
    if known_round ~= round or at < from or at > to + 1 then
      -- Keep this order: a hook may stop the script at any point.
      known_round = 0
      if (size - at) * steps <= QUICK_STEPS_MAX then
        to = select(2, find(text, source, at))
      else
        to = in_windows(text, at, steps, 0, end_in) or size
      end
      from = at
      known_round = round
    end
    return to
  end
end

-- Each factory builds the matcher of one item. A matcher takes a position and returns
-- the position after the match of this item and all later ones, or nil if there is
-- none. `follow` is the matcher of the later items.
local matchers = {
  ["end"] = function(_, follow)
    return function(at)
      return at > size and follow(at) or nil
    end
  end,
  wrong = function(item)
    return function()
      problem = item.text
      return -1
    end
  end,
  run = function(item, follow)
    local source, length = "^" .. concat(item.classes), item.size
    return function(at)
      if find(text, source, at) then
        return follow(at + length)
      end
    end
  end,
  ["*"] = function(item, follow)
    local run = run_of(item.class)
    return function(at)
      for behind = run(at) + 1, at, -1 do
        local found = follow(behind)
        if found then
          return found
        end
      end
    end
  end,
  ["+"] = function(item, follow)
    local run = run_of(item.class)
    return function(at)
      for behind = run(at) + 1, at + 1, -1 do
        local found = follow(behind)
        if found then
          return found
        end
      end
    end
  end,
  ["-"] = function(item, follow)
    local run = run_of(item.class)
    return function(at)
      -- The first attempt usually succeeds, and the run may be long.
      local found = follow(at)
      if found then
        return found
      end
      for behind = at + 1, run(at) + 1 do
        found = follow(behind)
        if found then
          return found
        end
      end
    end
  end,
  ["?"] = function(item, follow)
    local source = "^" .. item.class
    return function(at)
      return find(text, source, at) and follow(at + 1) or follow(at)
    end
  end,
  open = function(item, follow)
    local index = item.index
    return function(at)
      starts[index] = at
      return follow(at)
    end
  end,
  close = function(item, follow)
    local index = item.index
    return function(at)
      stops[index] = at
      return follow(at)
    end
  end,
  again = function(item, follow)
    local index = item.index
    return function(at)
      -- A back reference to a position capture never matches.
      if not item.is_place then
        local length = stops[index] - starts[index]
        if sub(text, at, at + length - 1) == sub(text, starts[index], stops[index] - 1) then
          return follow(at + length)
        end
      end
    end
  end,
  balance = function(item, follow)
    local opening, closing = byte(item.opening), byte(item.closing)
    local either = "[" .. quoted(item.opening) .. quoted(item.closing) .. "]"
    return function(at)
      if byte(text, at) ~= opening then
        return nil
      end
      local depth = 1
      while depth > 0 do
        at = first_place(text, either, at + 1, 1)
        if not at then
          return nil
        end
        depth = depth + (byte(text, at) == closing and -1 or 1)
      end
      return follow(at + 1)
    end
  end,
  frontier = function(item, follow)
    local class = item.class
    return function(at)
      -- The subject is treated as having a zero byte at both ends.
      local before, here = sub(text, at - 1, at - 1), sub(text, at, at)
      before, here = at > 1 and before or "\0", at <= size and here or "\0"
      if not find(before, class) and find(here, class) then
        return follow(at)
      end
    end
  end,
}
matchers.place = matchers.open

-- Analyze a pattern; its Lua matcher is built later, and only if needed.
local function study(pattern, may_be_anchored)
  local zero = find(pattern, "\0", 1, true)
  if zero then
    pattern = sub(pattern, 1, zero - 1)
  end
  local is_anchored = may_be_anchored and sub(pattern, 1, 1) == "^"
  local items, captures = parse(pattern, is_anchored and 2 or 1)
  local is_whole = true
  for index = 1, #captures do
    is_whole = is_whole and captures[index] ~= false
  end
  return {
    native_max = is_whole and bytes_max(items, is_anchored, NATIVE_STEPS_MAX) or -1,
    quick_max = is_whole and bytes_max(items, is_anchored, QUICK_STEPS_MAX) or -1,
    is_anchored = is_anchored,
    is_whole = is_whole,
    items = items,
    captures = captures,
  }
end

-- Build the Lua matcher of a pattern.
local function build(known)
  local items = known.items
  local follow = function(at)
    return at
  end
  for index = #items, 1, -1 do
    follow = matchers[items[index].kind](items[index], follow)
  end
  known.first = follow
  -- Find a prefix of every match to search for natively. It is short, as no hook runs meanwhile.
  local index = 1
  while items[index] and (items[index].kind == "open" or items[index].kind == "place") do
    index = index + 1
  end
  local item = items[index]
  if item and not known.is_anchored then
    known.lead = item.kind == "run" and concat(item.classes, "", 1, min(item.size, 4))
      or item.kind == "+" and item.class
    known.lead_length = min(item.size or 1, 4)
  end
  known.items = nil
end

-- Search the subject from a position. Return nil, or a list of the first and last
-- position of the match and its captures. An unclosed capture is false.
local function search(known, subject, from, level)
  if known.items then
    build(known)
  end
  size = #subject
  if subject ~= text then
    text, round = subject, round + 1
  end
  local first, lead, behind = known.first, known.lead, nil
  while from <= size + 1 do
    from = lead and first_place(text, lead, from, known.lead_length) or not lead and from
    behind = from and first(from)
    if behind or not from or known.is_anchored then
      break
    end
    from = from + 1
  end
  if not behind then
    return nil
  elseif behind == -1 then
    error(problem, level + 1)
  end
  local found, captures = { from, behind - 1 }, known.captures
  for index = 1, #captures do
    local kind = captures[index]
    found[index + 2] = kind == "place" and starts[index]
      or kind and sub(text, starts[index], stops[index] - 1)
  end
  return found
end

-- ----------------------------------------------------------------- functions

-- Caches of analyzed patterns: one for find, which treats a pattern without special
-- characters as plain text; one for gmatch, which never anchors; and one for the
-- other functions.
local for_find, for_gmatch, for_match = {}, {}, {}
local known_count = 0

local function look_up(patterns, pattern)
  local known = patterns[pattern]
  if known then
    return known
  elseif patterns == for_find and not find(pattern, "^%Z*[%^$*+?.(%[%%-]") then
    known = { is_plain = true, quick_max = QUICK_STEPS_MAX / (1 + #pattern / PLAIN_BYTES_A_STEP) }
  else
    known = study(pattern, patterns ~= for_gmatch)
  end
  if #pattern > KNOWN_BYTES_MAX then
    check_time()
  else
    if known_count == KNOWN_PATTERNS_MAX then
      known_count = 0
      for _, each in next, { for_find, for_gmatch, for_match } do
        for key in next, each do
          each[key] = nil
        end
      end
    end
    known_count = known_count + 1
    patterns[pattern] = known
  end
  return known
end

-- These check an argument of a function that the script calls, and convert it to the
-- expected type. A trailing nil counts as a missing argument.

local function check_text(value, position, name, following)
  if type(value) ~= "string" and type(value) ~= "number" then
    local kind = value == nil and following == nil and "no value" or type(value)
    local problem = "string expected, got " .. kind
    error("bad argument #" .. position .. " to '" .. name .. "' (" .. problem .. ")", 3)
  end
  return value .. ""
end

local function check_integer(value, position, name)
  if value == nil then
    return nil
  end
  local number = type(value) == "string" and tonumber(value) or value
  if type(number) ~= "number" then
    local problem = "number expected, got " .. type(value)
    error("bad argument #" .. position .. " to '" .. name .. "' (" .. problem .. ")", 3)
  end
  return number < 0 and ceil(number) or floor(number)
end

-- Return the position at which a search starts.
local function start_of(init, length)
  init = init or 1
  if init < 0 then
    init = length + init + 1
  end
  return init < 1 and 1 or init > length and length + 1 or init
end

-- Whether a native function may process `length` bytes; checks the clock unless that is quick.
local function is_native(known, length)
  if length > known.quick_max then
    check_time()
  end
  return length <= known.native_max
end

-- The analysis shared by all short plain-text searches.
local SHORT_PLAIN = { quick_max = QUICK_STEPS_MAX / 2 }

local function lua_find(subject, pattern, init, is_plain)
  local known = for_find[pattern]
  if is_plain then
    known = type(pattern) == "string" and #pattern <= PLAIN_BYTES_A_STEP and SHORT_PLAIN
  end
  if known and type(subject) == "string" and #subject <= known.quick_max then
    if init == nil or type(init) == "number" then
      return find(subject, pattern, init, is_plain)
    end
  end
  subject = check_text(subject, 1, "find", pattern)
  pattern = check_text(pattern, 2, "find", init)
  local from = start_of(check_integer(init, 3, "find"), #subject)
  known = not is_plain and look_up(for_find, pattern)
  if is_plain or known.is_plain then
    local first = first_place(subject, pattern, from, #pattern, true)
    if not first then
      return nil
    end
    return first, first + #pattern - 1
  elseif is_native(known, #subject - from + 1) then
    return find(subject, pattern, from)
  end
  local found = search(known, subject, from, 2)
  text = nil
  if not found then
    return nil
  elseif not known.is_whole then
    error("unfinished capture", 2)
  end
  return unpack(found, 1, #known.captures + 2)
end

local function lua_match(subject, pattern, init)
  local known = for_match[pattern]
  if known and type(subject) == "string" and #subject <= known.quick_max then
    if init == nil or type(init) == "number" then
      return match(subject, pattern, init)
    end
  end
  subject = check_text(subject, 1, "match", pattern)
  pattern = check_text(pattern, 2, "match", init)
  local from = start_of(check_integer(init, 3, "match"), #subject)
  known = look_up(for_match, pattern)
  if is_native(known, #subject - from + 1) then
    return match(subject, pattern, from)
  end
  local found = search(known, subject, from, 2)
  text = nil
  if not found then
    return nil
  elseif not known.is_whole then
    error("unfinished capture", 2)
  elseif #found == 2 then
    return sub(subject, found[1], found[2])
  end
  return unpack(found, 3, #found)
end

local function lua_gmatch(subject, pattern)
  subject = check_text(subject, 1, "gmatch", pattern)
  pattern = check_text(pattern, 2, "gmatch")
  local known = look_up(for_gmatch, pattern)
  if #subject <= known.quick_max then
    return gmatch(subject, pattern)
  elseif #subject <= known.native_max then
    local following = gmatch(subject, pattern)
    return function()
      check_time()
      return following()
    end
  end
  local from = 1
  return function()
    local found = search(known, subject, from, 2)
    if not found then
      text = nil
      return
    elseif not known.is_whole then
      error("unfinished capture", 2)
    end
    local first, last = found[1], found[2]
    from = last < first and first + 1 or last + 1
    if #found == 2 then
      return sub(subject, first, last)
    end
    return unpack(found, 3, #found)
  end
end

-- Split a replacement string into literal texts and capture indexes.
local function parse_replacement(value)
  local pieces, count, at = {}, 0, 1
  while at <= #value do
    local escape = find(value, "%", at, true) or #value + 1
    pieces[count + 1] = sub(value, at, escape - 1)
    count = count + 1
    if escape <= #value then
      local one = sub(value, escape + 1, escape + 1)
      -- Lua reads a zero byte past the end of the string.
      pieces[count + 1] = find(one, "%d") and tonumber(one) or one == "" and "\0" or one
      count = count + 1
    end
    at = escape + 2
  end
  return pieces
end

-- Return a capture of a match; the whole match if the pattern has no captures.
local function capture_of(found, index, whole, level)
  local capture = found[index + 2]
  if index == 0 or index == 1 and #found == 2 then
    return whole
  elseif capture == nil then
    error("invalid capture index", level + 1)
  elseif capture == false then
    error("unfinished capture", level + 1)
  end
  return capture
end

-- Return the replacement for a match.
local function replace(found, whole, value, pieces, level)
  local result
  if pieces then
    local parts = {}
    for index = 1, #pieces do
      local piece = pieces[index]
      parts[index] = type(piece) == "number" and capture_of(found, piece, whole, level + 1)
        or piece
    end
    return concat(parts)
  elseif type(value) == "table" then
    result = value[capture_of(found, 1, whole, level + 1)]
  else
    for index = 1, #found - 2 do
      capture_of(found, index, whole, level + 1)
    end
    if #found == 2 then
      result = value(whole)
    else
      result = value(unpack(found, 3, #found))
    end
  end
  if not result then
    return whole
  elseif type(result) ~= "string" and type(result) ~= "number" then
    error("invalid replacement value (a " .. type(result) .. ")", level + 1)
  end
  return result
end

-- The next two keep errors out of the native function, which would report a line of this file.

-- Whether the pattern has every capture that the replacement refers to.
local function names_captures(value, known)
  if find(value, "%%[2-9]") then
    for one in gmatch(value, "%%(.)") do
      if find(one, "[2-9]") and tonumber(one) > #known.captures then
        return false
      end
    end
  end
  return true
end

-- Wrap a replacement table or function in a function that validates its results.
local function checked(value)
  local is_table = type(value) == "table"
  return function(...)
    local result
    if is_table then
      result = value[...]
    else
      result = value(...)
    end
    if result and type(result) ~= "string" and type(result) ~= "number" then
      error("invalid replacement value (a " .. type(result) .. ")", 4)
    end
    return result
  end
end

local function lua_gsub(subject, pattern, value, most)
  local known = for_match[pattern]
  if known and type(subject) == "string" and #subject <= known.quick_max then
    local is_short = type(value) == "string" and #subject * #value <= QUICK_STEPS_MAX
    if is_short and most == nil and not find(value, "%", 1, true) then
      return gsub(subject, pattern, value)
    end
  end
  subject = check_text(subject, 1, "gsub", pattern)
  pattern = check_text(pattern, 2, "gsub", value)
  most = check_integer(most, 4, "gsub") or #subject + 1
  local kind = type(value)
  if kind == "number" then
    value, kind = value .. "", "string"
  elseif kind ~= "string" and kind ~= "table" and kind ~= "function" then
    error("bad argument #3 to 'gsub' (string/function/table expected)", 2)
  end
  known = look_up(for_match, pattern)
  -- A replacement string is scanned once per match.
  local steps = kind == "string" and (#subject + 1) * #value / 16 or 0
  if steps > QUICK_STEPS_MAX then
    check_time()
  end
  local is_short = is_native(known, #subject) and steps <= NATIVE_STEPS_MAX
  if is_short and (kind ~= "string" or names_captures(value, known)) then
    return gsub(subject, pattern, kind == "string" and value or checked(value), most)
  end
  local pieces = kind == "string" and parse_replacement(value)
  local parts, size, count, at = {}, 0, 0, 1
  while count < most do
    local found = search(known, subject, at, 2)
    if not found then
      break
    end
    local first, last = found[1], found[2]
    count = count + 1
    parts[size + 1] = sub(subject, at, first - 1)
    parts[size + 2] = replace(found, sub(subject, first, last), value, pieces, 2)
    size = size + 2
    at = last + 1
    if last < first then
      -- After an empty match, copy one character and move on.
      size = size + 1
      parts[size] = sub(subject, first, first)
      at = first + 1
    end
    if known.is_anchored or at > #subject + 1 then
      break
    end
  end
  text = nil
  parts[size + 1] = sub(subject, at)
  return concat(parts), count
end

return {
  find = lua_find,
  match = lua_match,
  gmatch = lua_gmatch,
  gfind = lua_gmatch,
  gsub = lua_gsub,
}
