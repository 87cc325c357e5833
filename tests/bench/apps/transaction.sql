-- Updates one row, reports it, and pauses so that a client makes at most five transactions a second.
\set aid random(1, 100000)
UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = :aid;
\shell echo OK
\sleep 200 ms
