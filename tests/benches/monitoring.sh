#!/usr/bin/env bash
# Measures what --http-port costs: three servers on loopback, with and without it, in alternating runs.
# With it, every server's /metrics is fetched once a second. Needs curl and nats.
# Usage: monitoring.sh JETWAKE [PAIRS] [MESSAGES]
set -euo pipefail
jetwake=$1 pairs=${2:-9} messages=${3:-1000000}
nodes=(--node 127.0.0.1:19601,127.0.0.1:19602,127.0.0.1:19603 --insecure-plaintext)

# Prints the messages published per second.
run() (
    dir=$(mktemp -d) deadline=$((SECONDS + 60))
    trap 'kill $(jobs -p); wait; rm -r "$dir"' EXIT
    for i in 1 2 3; do
        "$jetwake" serve --name n$i --port 1962$i --dir "$dir/n$i" --log off \
            --routes n1=127.0.0.1:19601,n2=127.0.0.1:19602,n3=127.0.0.1:19603 ${1:+--http-port 1961$i} &
    done
    # The creation fails until the cluster has formed.
    until nats --no-context -s 127.0.0.1:19621 stream add S --subjects s --replicas 3 --defaults &> "$dir/out"; do
        ((SECONDS < deadline)) || { cat "$dir/out" >&2; exit 1; }
        sleep 0.1
    done
    "$jetwake" pub S s first "${nodes[@]}" > /dev/null
    if [ -n "$1" ]; then
        while curl -sf 'http://127.0.0.1:1961[1-3]/metrics' > /dev/null; do sleep 1; done &
    fi
    start=$(date +%s%N)
    seq -f '%0128.0f' "$messages" | "$jetwake" pub S s "${nodes[@]}" > /dev/null
    echo $((messages * 1000000000 / ($(date +%s%N) - start)))
)

for _ in $(seq "$pairs"); do
    off=$(run '')
    on=$(run on)
    echo "$off $on"
done | awk '{ print $2 / $1, $1, $2 }' | sort -n | awk '
    { printf "off %d/s, on %d/s, ratio %.3f\n", $2, $3, ratio[NR] = $1 }
    END { printf "median ratio %.3f\n", ratio[int((NR + 1) / 2)] }'
