#!/bin/bash
# Times an import against a backup from nats-server and a restore into jetwake, on the same stream.
#
#   bash tests/benches/import.sh [MESSAGES [BYTES]]
#
# jetwake, nats-server, nats and python3 must be on the PATH.
set -euo pipefail
messages=${1:-2000000} bytes=${2:-256}
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT

start() {
    : > "$dir/log"
    "$@" -a 127.0.0.1 -p -1 2>> "$dir/log" &
    until grep -q 'Server is ready' "$dir/log"; do kill -0 $! || { cat "$dir/log"; return 1; }; sleep 0.01; done
    url=$(sed -n 's/.*client connections on \([0-9.:]*\).*/\1/p' "$dir/log")
}
stop() { kill $!; wait $! || true; }
client() { nats --no-context -s "$url" --timeout 60s "$@"; }
check() { client stream state S --json | grep "\"messages\": $messages," > /dev/null; }
timed() { sync; TIMEFORMAT="$1: %R s"; shift; time "$@" &> "$dir/out" || { cat "$dir/out"; exit 1; }; }

start nats-server -js -sd "$dir/old"
client stream add S --subjects 's.*' --defaults > /dev/null
# Random payloads, because both ways compress. One publish in 500 waits for its ack.
python3 - "${url#*:}" "$messages" "$bytes" <<'PYTHON'
import os, socket, sys
port, messages, size = map(int, sys.argv[1:])
link = socket.create_connection(("127.0.0.1", port)).makefile("rwb", 1 << 20)
link.write(b'CONNECT {"verbose":false}\r\nSUB r 1\r\n')
for left in reversed(range(messages)):
    reply = b"" if left % 500 else b"r"
    link.write(b"PUB s.%d %s %d\r\n%s\r\n" % (left % 1000, reply, size, os.urandom(size)))
    if reply:
        link.flush()
        next(line for line in link if b'"seq"' in line)
PYTHON
timed backup client backup stream S "$dir/backup" --no-progress
stop

start jetwake serve --dir "$dir/new"
timed restore client backup restore stream "$dir/backup" --no-progress
check
stop

timed import start env JETWAKE_NATS_DEFAULTS=true jetwake serve --dir "$dir/old"
check
sed -n 's/VmHWM:\s*/peak memory of the import: /p' "/proc/$!/status"
