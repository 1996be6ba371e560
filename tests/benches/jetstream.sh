#!/usr/bin/env bash
# Measures jetwake beside nats-server with the same nats.go client, and prints a table of medians.
# Needs Linux and Go, and 10 GB of disk for the purge. JETWAKE and NATS_SERVER name programs to use
# instead of building them.
# --tables prints the main tables of docs/performance.md, and needs strace.
# --headline selects the headline rows. --kafka adds Kafka, and needs Java 17 and Maven.
# Usage: jetstream.sh [--tables | --headline | --kafka] [-list] [-threads] [-counts] [-baseline PROGRAM]
#     [-run REGEXP] [-systems REGEXP] [-runs 3] [-scale 1] [-dir DIR] [-fsync 2ms] [-round-trip 1ms]
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
out=$target/bench-jetstream
mkdir -p "$out/data"

if [ -z "${JETWAKE:-}" ]; then
    cargo build --release --manifest-path "$root/Cargo.toml" --workspace --bin jetwake
fi
if [ -z "${NATS_SERVER:-}" ]; then
    go -C "$root/tests/interop/bed" build -o "$out/nats-server" github.com/nats-io/nats-server/v2
fi
case "${1:-}" in
--headline)
    shift
    set -- -runs 1 -scale 0.5 -systems '^(jetwake|always|default)$' \
        -run '^(publish-128|latency|batched|delivery|put-32|kv-32|object|failover)$' "$@"
    ;;
--kafka)
    shift
    mvn -q -B -f "$root/tests/interop/bench/kafka/pom.xml" dependency:build-classpath -Dmdep.outputFile="$out/kafka"
    set -- -kafka "$out/kafka" -run '^batched$' "$@"
    ;;
esac
go -C "$root/tests/interop/bench" build -o "$out/bench" .
exec "$out/bench" -jetwake "${JETWAKE:-$target/release/jetwake}" \
    -nats-server "${NATS_SERVER:-$out/nats-server}" -dir "$out/data" "$@"
