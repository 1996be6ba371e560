# Moves the live stream ORDERS and the bucket CONFIG from the domain `hub` to the domain `edge`.
hub()  { nats --js-domain hub "$@"; }
edge() { nats --js-domain edge "$@"; }

# Mirror the stream.
edge stream add ORDERS --replicas 3 --defaults --mirror '{"name":"ORDERS","external":{"api":"$JS.hub.API"}}'
edge stream info ORDERS

# Compare both sides.
stream=ORDERS
field() { $1 stream state $stream --json | sed -n "s/^    \"$2\": \([0-9]*\).*/\1/p"; }
await() { until [ "$(field $1 last_seq)" -ge "$2" ]; do sleep 1; done; }
dump()  { $1 sub --stream $stream --all --terminate-at-end --raw; }

dump hub > hub.dump
await edge "$(field hub last_seq)"
dump edge | head -c "$(wc -c < hub.dump)" | cmp - hub.dump && echo same

# Cut over.
hub stream edit ORDERS --subjects retired.orders --force
await edge "$(field hub last_seq)"
edge stream edit ORDERS --no-mirror --subjects 'orders.>' --force

# Create the consumer again, after its ack floor.
floor=$(hub consumer info ORDERS SHIPPING --json | sed -n '/"ack_floor"/,/}/s/.*"stream_seq": \([0-9]*\).*/\1/p')
edge consumer add ORDERS SHIPPING --pull --deliver $((floor + 1)) --defaults

# Go back.
hub stream rm ORDERS --force
hub stream add ORDERS --defaults --mirror '{"name":"ORDERS","external":{"api":"$JS.edge.API"}}'
await hub "$(field edge last_seq)"

# Cut over in the other direction.
edge stream edit ORDERS --subjects retired.orders --force
await hub "$(field edge last_seq)"
hub stream edit ORDERS --no-mirror --subjects 'orders.>' --force

# Move the bucket. `stream edit` asks for confirmation on a bucket, so a request retires its subjects.
stream=KV_CONFIG
edge kv add CONFIG --replicas 3 --history 5 --mirror CONFIG --mirror-domain hub
await edge "$(field hub last_seq)"

retired=$(hub stream info $stream --json | sed -n '/^  "config"/,/^  }/{s/^  "config"://;s/^  },/}/;s/"$KV\./"retired./;p;}')
nats request --raw "\$JS.hub.API.STREAM.UPDATE.$stream" "$retired" | grep '"subjects":\["retired'
await edge "$(field hub last_seq)"
edge kv edit CONFIG --no-mirror
