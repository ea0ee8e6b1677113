-- The requests that wrk sends for scripts/benchmarks/wrk.py. Arguments:
--   same            one request again and again; wrk counts the answers without looking at them
--   names [MS]      append another number to the path each time; wait MS milliseconds on average before each request
--   bodies FILE     PUT or POST the lines of FILE in turn
-- done() prints the figures. wrk goes on without this script if it has an error: then the figures are missing.

local SAMPLE = 25
local sent, answered, cached, refused = 0, 0, 0, 0
sample, counts, first_refusal = {}, {}, "" -- global: done() reads them from the thread

function setup(thread)
  worker = thread
end

function init(args)
  if args[1] == "names" then
    local head, tail = wrk.format(nil, wrk.path .. "{number}"):match("^(.-){number}(.*)$")
    request = function()
      sent = sent + 1
      return head .. sent .. tail
    end
    if args[2] then
      delay = function()
        return math.random(0, 2 * args[2])
      end
    end
  elseif args[1] == "bodies" then
    local requests = {}
    wrk.headers["Content-Type"] = "application/json"
    for line in io.lines(args[3]) do
      requests[#requests + 1] = wrk.format(args[2], nil, nil, line)
    end
    request = function()
      sent = sent + 1
      return requests[sent % #requests + 1]
    end
  elseif args[1] ~= "same" then
    error("unknown requests: " .. tostring(args[1]))
  end
  if request then
    response = look
  end
end

function look(status, headers, body)
  answered = answered + 1
  if status ~= 200 then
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
