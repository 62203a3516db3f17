-- The pattern functions of Lua 5.1, in which a script can always be stopped.
--
-- Returns find, match, gmatch, gfind and gsub, which give what the native ones
-- give, and raise what they raise. No hook runs in a native function, and going
-- back behind several quantifiers can keep one busy for years. So the native
-- ones are called where they are certainly done soon, and elsewhere a matcher
-- that is made of Lua functions.
--
-- Takes the value that stands for null, and `check_time` of bounded.lua.

local _, check_time = ...

local byte, find, gmatch, gsub = string.byte, string.find, string.gmatch, string.gsub
local match, sub = string.match, string.sub
local concat, ceil, floor = table.concat, math.ceil, math.floor
local max, min = math.max, math.min
local error, next, select, tonumber, type, unpack = error, next, select, tonumber, type, unpack

-- Steps of one native call: a tenth of a second at most.
local NATIVE_STEPS_MAX = 4e6
-- Steps of a call that is too short to be worth a look at the clock.
local QUICK_STEPS_MAX = 1e5
local NATIVE_POWER_MAX = 20
-- Bytes are compared much faster than patterns are matched.
local PLAIN_BYTES_A_STEP = 100
local FIRST_WINDOW_BYTES = 256
local KNOWN_PATTERNS_MAX = 500
local KNOWN_BYTES_MAX = 1000
local CAPTURES_MAX = 32

-- ------------------------------------------------------------------- parsing

-- A character as a pattern that matches it.
local function quoted(one)
  return find(one, "^%p") and "%" .. one or one
end

-- Return the place behind the class that begins at a place, or nil and what is wrong with it.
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

-- Split a pattern into what it matches one after the other. A pattern is only
-- wrong when a match comes to the mistake, which is therefore the last item.
--
-- Items are of the kinds "run" (of `size` single characters), "*", "+", "-" and
-- "?" (of one class), "open", "close", "place" (of capture `index`), "again",
-- "balance", "frontier", "end" and "wrong". The second result tells for each
-- capture whether it is a "text", a "place" or never closed (false).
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

-- Return how long a text may be, so that a native function takes at most some steps.
--
-- With k quantifiers that something follows, n bytes can be split among them in
-- as many ways as n + k things can be ordered of which n and k are alike; the
-- place where a match begins counts as another one. That is less than
-- (n + (k + 1) / 2)^k / k!.
local function bytes_max(items, is_anchored, steps_max)
  local power, steps, longest_run = is_anchored and 0 or 1, 1, 1
  local is_followed = false
  for index = #items, 1, -1 do
    local item = items[index]
    local kind = item.kind
    if kind == "wrong" then
      -- The native functions would name a line of this file.
      return -1
    elseif kind == "balance" or kind == "again" then
      power = power + 1
    elseif is_followed and (kind == "*" or kind == "+" or kind == "-") then
      power = power + 1
    elseif is_followed and kind == "?" then
      steps = steps * 2
    end
    -- A step goes through about this many bytes of a set.
    local class_steps = #(item.class or kind == "run" and concat(item.classes) or "") / 16
    longest_run = max(longest_run, item.size or 1, class_steps)
    is_followed = is_followed or kind ~= "open" and kind ~= "close" and kind ~= "place"
  end
  -- Each of these ways may go through a run of single characters up to its end.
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

-- The text that is searched, and a number that changes when it does.
local text, size, round = nil, 0, 0
-- Where the captures begin, and the places behind them.
local starts, stops = {}, {}
-- What is wrong with the pattern, after a match has ended at place -1.
local problem

-- Call `look(window, offset)` on ever longer parts of a text from a place on, until it returns
-- something. Each place costs some steps, and a match may need some bytes behind its place.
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

-- Return the first place, from one on, at which `length` bytes match what is wanted.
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

-- Return a function that gives the last place of the run of a class that begins at a place.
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
      -- In this order, as a hook may end the script at any time.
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

-- Each of these makes a function for an item that takes a place in the text and
-- returns the place behind the match of that item and all that follow, if there
-- is one. `follow` is such a function for the items that follow.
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
      -- Mostly the first try will do, and the run may be long.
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
      -- A place is no text that could come again.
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
      -- There is a zero byte on both sides of the text.
      local before, here = sub(text, at - 1, at - 1), sub(text, at, at)
      before, here = at > 1 and before or "\0", at <= size and here or "\0"
      if not find(before, class) and find(here, class) then
        return follow(at)
      end
    end
  end,
}
matchers.place = matchers.open

-- Return what is known about a pattern before it is needed as Lua functions.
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

-- Make the Lua functions for a pattern.
local function build(known)
  local items = known.items
  local follow = function(at)
    return at
  end
  for index = #items, 1, -1 do
    follow = matchers[items[index].kind](items[index], follow)
  end
  known.first = follow
  -- Every match begins with this, which is quickly found. It is short, as no hook runs meanwhile.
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

-- Search a text from a place on. Return nil or the first and the last place of
-- the match, followed by its captures, in a list. A capture without an end is false.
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

-- What is known about patterns: as find takes them, which looks for one without
-- special characters as it is; as gmatch does, for which none is anchored; and as
-- the others do.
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

-- These check an argument of a function that the script calls, and return it as
-- the type it is taken for. A nil that nothing follows is taken for no argument.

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

-- Return the place where a search begins.
local function start_of(init, length)
  init = init or 1
  if init < 0 then
    init = length + init + 1
  end
  return init < 1 and 1 or init > length and length + 1 or init
end

-- Whether a native function may take so many bytes; looks at the clock if that is not quick.
local function is_native(known, length)
  if length > known.quick_max then
    check_time()
  end
  return length <= known.native_max
end

-- What is known about any short text that is looked for as it is.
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

-- Split what replaces a match into texts and numbers of captures.
local function parse_replacement(value)
  local pieces, count, at = {}, 0, 1
  while at <= #value do
    local escape = find(value, "%", at, true) or #value + 1
    pieces[count + 1] = sub(value, at, escape - 1)
    count = count + 1
    if escape <= #value then
      local one = sub(value, escape + 1, escape + 1)
      -- Behind the last byte Lua finds a zero byte.
      pieces[count + 1] = find(one, "%d") and tonumber(one) or one == "" and "\0" or one
      count = count + 1
    end
    at = escape + 2
  end
  return pieces
end

-- Return a capture of a match, which is the whole match where there is none.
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

-- Return what replaces a match.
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

-- The next two keep errors out of the native function, which would name a line of this file.

-- Whether a pattern has all captures that a replacement names.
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

-- Make a function of a table or a function that replaces matches, which checks what they give.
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
  -- A text that replaces matches is gone through for each of them.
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
      -- Behind an empty match goes on what it did not take.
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
