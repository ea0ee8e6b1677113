-- The requests that wrk sends for scripts/benchmarks/wrk.py. Arguments:
--   same            one request again and again; wrk counts the answers without looking at them
--   names [MS]      append another number to the path each time; wait MS milliseconds on average before each request
--   varied FILE     the requests of FILE in turn, each with another X-Request-Id; the answers are counted like "same"
--   issuing FILE    the same, and look at each answer
-- A line of FILE has four fields between tabs: method, end of the path, a header, body. {number} changes each time.
-- done() prints the figures. wrk goes on without this script if it has an error: then the figures are missing.

local SAMPLE = 25
local sent, answered, cached, refused = 0, 0, 0, 0
sample, counts, first_refusal = {}, {}, "" -- global: done() reads them from the thread

function setup(thread)
  worker = thread
end

-- Returns a function that gives the requests in turn, with a new number at each {number}.
local function numbered(requests)
  for place, text in ipairs(requests) do
    requests[place] = {}
    for part in (text .. "{number}"):gmatch("(.-){number}") do
      table.insert(requests[place], part)
    end
  end
  return function()
    sent = sent + 1
    return table.concat(requests[sent % #requests + 1], tostring(sent))
  end
end

local function read_requests(file)
  local requests = {}
  wrk.headers["X-Request-Id"] = "{number}"
  for line in io.lines(file) do
    local method, path, name, value, body = line:match("^(.-)\t(.-)\t(.-): (.-)\t(.*)$")
    wrk.headers[name] = value
    table.insert(requests, wrk.format(method, wrk.path .. path, nil, body ~= "" and body or nil))
  end
  return requests
end

function init(args)
  if args[1] == "names" then
    request, response = numbered({ wrk.format(nil, wrk.path .. "{number}") }), look
    if args[2] then
      delay = function()
        return math.random(0, 2 * args[2])
      end
    end
  elseif args[1] == "varied" or args[1] == "issuing" then
    request, response = numbered(read_requests(args[2])), args[1] == "issuing" and look or nil
  elseif args[1] ~= "same" then
    error("unknown requests: " .. tostring(args[1]))
  end
end

function look(status, headers, body)
  answered = answered + 1
  if status ~= 200 or body:find('"Error":', 1, true) then -- a list has its refusals inside
    refused = refused + 1
    first_refusal = status .. " " .. body
  end
  if headers["X-Cache"] == "HIT" then
    cached = cached + 1
  end
  local place = answered <= SAMPLE and answered or math.random(answered)
  if place <= SAMPLE then
    sample[place] = body
  end
  counts.refused, counts.cached = refused, cached
end

local function print_line(name, text)
  io.write(name, " ", (text:gsub("[\r\n]+", " ")), "\n")
end

function done(summary, latency)
  local errors, seen = summary.errors, worker:get("counts")
  for _, body in pairs(worker:get("sample")) do
    print_line("ANSWER", body)
  end
  if worker:get("first_refusal") ~= "" then
    print_line("REFUSED", worker:get("first_refusal"))
  end
  print_line("FIGURES", string.format(
    '{"requests":%d,"microseconds":%d,"p50":%d,"p99":%d,"refused":%d,"cached":%d,"broken":%d,"late":%d}',
    summary.requests, summary.duration, latency:percentile(50), latency:percentile(99),
    math.max(errors.status, seen.refused or 0), seen.cached or 0,
    errors.connect + errors.read + errors.write, errors.timeout))
end
