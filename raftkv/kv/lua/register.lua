-- redis.register_function, with which a library declares its functions.
--
-- Returns `register` for libraries and `take` for the store. `take` returns the functions
-- registered since its last call, as a list of tables. Error texts are those of Redis.

local match, lower = string.match, string.lower

local FLAGS = {
  ['no-writes'] = true,
  ['allow-oom'] = true,
  ['allow-stale'] = true,
  ['no-cluster'] = true,
  ['allow-cross-slot-keys'] = true,
}
-- Argument name -> its Lua type, and how Redis' errors describe that type.
local ARGUMENTS = {
  function_name = {'string', 'a string'},
  description = {'string', 'a string'},
  callback = {'function', 'a function'},
  flags = {'table', 'a table representing function flags'},
}

local found, names = {}, {}

local function refuse(text) error({err = 'ERR ' .. text}, 0) end

-- Numbers are accepted as strings, as everywhere in Lua.
local function is_text(value) return type(value) == 'string' or type(value) == 'number' end

-- Validate named arguments and copy them, so that a metatable cannot alter them later.
local function named(given)
  local plain = {}
  for name, value in next, given do
    if not is_text(name) then
      refuse('named argument key given to redis.register_function is not a string')
    end
    local kind = ARGUMENTS[name]
    if not kind then refuse('unknown argument given to redis.register_function') end
    if type(value) ~= kind[1] and not (kind[1] == 'string' and is_text(value)) then
      local article = name == 'flags' and 'flags argument to' or name .. ' argument given to'
      refuse(article .. ' redis.register_function must be ' .. kind[2])
    end
    plain[name] = value
  end
  for _, flag in ipairs(plain.flags or {}) do
    if not FLAGS[flag] then refuse('unknown flag given') end
  end
  return plain
end

local function register(...)
  local count = select('#', ...)
  local name, callback = ...
  local one
  if count < 1 or count > 2 then
    refuse('wrong number of arguments to redis.register_function')
  elseif count == 1 then
    if type(name) ~= 'table' then
      refuse('calling redis.register_function with a single argument is only applicable to Lua '
        .. 'table (representing named arguments).')
    end
    one = named(name)
  else
    if not is_text(name) then
      refuse('first argument to redis.register_function must be a string')
    end
    if type(callback) ~= 'function' then
      refuse('second argument to redis.register_function must be a function')
    end
    one = {function_name = name, callback = callback}
  end
  name = one.function_name
  if not name then refuse('redis.register_function must get a function name argument') end
  if not one.callback then refuse('redis.register_function must get a callback argument') end
  name = tostring(name)
  if not match(name, '^[%w_]+$') then
    refuse('Library names can only contain letters, numbers, or underscores(_) and must be at '
      .. 'least one character long')
  end
  if names[lower(name)] then refuse('Function already exists in the library') end
  names[lower(name)] = true
  found[#found + 1] = {
    name = name,
    callback = one.callback,
    description = one.description and tostring(one.description),
    flags = table.concat(one.flags or {}, ' '),
  }
end

local function take()
  local taken = found
  found, names = {}, {}
  return taken
end

return {register = register, take = take}
