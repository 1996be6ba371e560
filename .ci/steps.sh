# Shared by .ci/run and .ci/full, which define their steps as functions.
set -euo pipefail
cd "$(dirname "$0")/.."
exec < /dev/null
mkdir -p target
export CARGO_TERM_COLOR=never
# Every crate is built once, so incremental state would only cost time. The crates outside the
# workspace and the earlier releases would keep it.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

# Runs functions one after the other, and prints the time of each.
steps() {
    local name start
    for name in "$@"; do
        start=$SECONDS
        echo "== $name"
        "$name"
        echo "== $name: $((SECONDS - start)) s"
    done
}

# Packs the published crates into target/packaged/package.
package() {
    cargo package --quiet --locked --no-verify --target-dir target/packaged \
        --workspace --exclude jetwake-benches --exclude jetwake-tests
}

# Exits unless each argument is in the array STEPS.
check_names() {
    local name
    for name in "$@"; do
        if [[ " ${STEPS[*]} " != *" $name "* ]]; then
            echo "there is no step '$name'; the steps are: ${STEPS[*]}" >&2
            exit 2
        fi
    done
}
