-- Limits one wrk connection to 20 requests a second, and prints a line for each request.
local keeps_alive, connection

-- wrk calls request() once to check the script, and does not send that request.
local unanswered = -1

function init()
   io.stdout:setvbuf("line")
   keeps_alive = wrk.headers["Connection"] ~= "close"
end

function delay()
   return 50
end

function request()
   if unanswered == 1 then print("error: no response") end
   unanswered = unanswered + 1
   return wrk.format()
end

function response(status, _, body)
   unanswered = 0
   if keeps_alive and connection and connection ~= body then print("reconnected") end
   connection = body
   print(status == 200 and "OK" or "error: status " .. status)
end
